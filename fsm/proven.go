package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// borrowsID reports whether a request has the id of a proven user's hold or waiter, but is no repeat of that request.
// It comes from another proven user, or it has a public id with another process or other locks. Nodes check
// neither, because they take the id for a random one. Nodes do check the requests with PublicID, or without an id.
func (m *Machine) borrowsID(a *schema.Acquire) bool {
	if m.format < schema.FormatProven || a.PublicID || a.ID == (schema.RequestID{}) {
		return false
	}
	isForeign := func(proven, public bool, user string) bool {
		isOtherUser := a.Proven && user != a.UserName()
		return proven && (public || isOtherUser)
	}
	held, waits := m.claimsOf(claimant{a.Owner, a.ID}, a.Locks)
	if held != nil {
		d := held.hold.Details()
		return isForeign(d.Proven(), d.PublicID(), held.hold.UserName())
	}
	return slices.ContainsFunc(waits, func(c *claim) bool {
		r := &c.wait.Request
		return isForeign(r.Proven, r.PublicID, r.UserName())
	})
}

// selectsProven reports whether a selected job remembers a run of a proven user.
func (rs *results) selectsProven(s schema.Selection) bool {
	isProven := func(r *JobRun) bool { return r != nil && r.proven }
	return slices.ContainsFunc(rs.all(), func(j *JobResult) bool {
		return s.Has(j.Lock, j.User) && s.HasName(j.Name) && slices.ContainsFunc(j.runs(), isProven)
	})
}

// runs returns the runs that a result remembers. Some may be nil.
func (j *JobResult) runs() []*JobRun {
	list := []*JobRun{j.Last, j.Success, j.Failure, j.previous}
	for _, f := range j.entries().open {
		list = append(list, f.last)
	}
	return list
}

// provenFields is fields from FormatProven on.
func (j *JobResult) provenFields(f *wire.Fields) {
	j.ledgerFields(f)
	for _, r := range j.runs() {
		if r != nil {
			f.Flag(&r.proven)
		}
	}
}

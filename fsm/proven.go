package fsm

import "slices"

// This file has the rules that protect a proven user where a node cannot check a request by itself.

// formatProven is the first format with Acquire.Proven, Acquire.PublicID, Dismiss.Stated and Output.Key.
const formatProven = 15

// proof keeps Acquire.Proven and Acquire.PublicID in one byte, because a Detail has no room for two.
type proof byte

const provenUser, publicID = 1, 2

func proofOf(proven, public bool) proof {
	return proof(flagIf(proven, provenUser) | flagIf(public, publicID))
}

func (p *proof) tagged(t *tags) {
	proven, public := *p&provenUser != 0, *p&publicID != 0
	t.flag(61, &proven)
	t.flag(62, &public)
	if t.reads {
		*p = proofOf(proven, public)
	}
}

// Proven is as in the hold's first request. It is false below format 15.
func (d Detail) Proven() bool { return d.proof&provenUser != 0 }

// PublicID is as in the hold's first request. It is false below format 15.
func (d Detail) PublicID() bool { return d.proof&publicID != 0 }

// setProof sets the results of [Detail.Proven] and [Detail.PublicID].
func (d *Detail) setProof(proven, public bool) { d.proof = proofOf(proven, public) }

// borrowsID reports whether a request has the id of a proven user's hold or waiter, but is no repeat of that request.
// It comes from another proven user, or it has a public id with another process or other locks. Nodes check
// neither, because they take the id for a random one. Nodes do check the requests with PublicID, or without an id.
func (m *Machine) borrowsID(a *Acquire) bool {
	if m.format < formatProven || a.PublicID || a.ID == (RequestID{}) {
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
func (m *Machine) selectsProven(s Selection) bool {
	isProven := func(r *JobRun) bool { return r != nil && r.proven }
	return slices.ContainsFunc(m.AllResults(), func(j *JobResult) bool {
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

// provenFields is fields from formatProven on.
func (j *JobResult) provenFields(f *fields) {
	j.ledgerFields(f)
	for _, r := range j.runs() {
		if r != nil {
			f.flag(&r.proven)
		}
	}
}

// withoutProofs drops the fields of Dismiss and Output that need formatProven.
func withoutProofs(c Command) Command {
	switch v := c.(type) {
	case Dismiss:
		v.Stated = false
		return v
	case Output:
		v.Key = 0
		return v
	}
	return c
}

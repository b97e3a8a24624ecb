package fsm

import (
	"slices"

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

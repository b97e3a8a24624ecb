package fsm

import (
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

func (m *Machine) noteGone(c schema.NoteGone) schema.Result {
	cl := m.hungUp(c.Ask)
	if cl != nil && cl.hold.GoneAt() == 0 {
		h := *cl.hold
		h.SetGoneAt(m.now + c.Grace)
		m.replaceHold(cl, &h)
	}
	return schema.Result{}
}

func (m *Machine) synced(c schema.Synced) schema.Result {
	cl := m.holds.byKey.get(uint64(c.Fence))
	switch {
	case cl == nil || !cl.hold.IsGone(m.now) || cl.hold.GoneAt() != c.GoneAt:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	case cl.hold.UserName() != c.User:
		return refused("the killed job belongs to another user")
	case !ident.ParseBoot(c.Boot).SameKernel(ident.ParseBoot(cl.hold.Process.Boot)):
		return refused("the killed job ran on another host")
	}
	r := schema.Result{Fence: c.Fence, Locks: cl.hold.Locks}
	m.holderGone(cl)
	m.grantWaiters()
	return r
}

// forgetHangUp undoes a [schema.HangUp] or a [schema.NoteGone].
func forgetHangUp(h *schema.Hold) {
	setReturnBy(h, 0)
	h.SetGoneAt(0)
}

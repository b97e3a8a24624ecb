package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// Most commands of a farm are renewals that change only two numbers of a hold: Renewed and Pin.Turn. Such
// a plain renewal writes them in place, and leaves the indexes alone. Holds must still be immutable for all who
// have got them. So it changes only a private hold: a copy that an earlier plain renewal has made, and that
// no snapshot, event or reader has seen since. Each hold that leaves the table passes through lend.

func (m *Machine) renew(ask schema.Ask, c schema.Renew) schema.Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	if c.Attach && c.IsLateFor(cl.hold) {
		return schema.Result{Code: schema.Superseded}
	}
	m.renewed = m.renewHold(cl, ask, c)
	return renewalResult(m.renewed)
}

// renewHold returns the renewed hold. The caller has checked c.Owner and c.Fence.
func (m *Machine) renewHold(cl *claim, ask schema.Ask, c schema.Renew) *schema.Hold {
	updated := *cl.hold
	refreshHold(&updated, m.now)
	forgetHangUp(&updated)
	if updated.Failover != 0 && c.Pin.Turn > updated.Pin.Turn && !updated.Stranded() {
		updated.SetPinOfKind(c.Pin, c.PinKind, c.PinnedBy)
	}
	updated.Resumed, updated.Run = nil, m.confirm(updated.Run)
	if !c.Attach && isPlainRenewal(cl.hold, &updated) {
		m.renewInPlace(cl, updated.Pin.Turn)
		return cl.hold
	}
	confirmed := updated.Run != cl.hold.Run
	if c.Attach {
		m.supersede(cl, ask)
		updated.Ask, updated.Attached = ask, true
		updated.SetAttachSent(c.Sent)
	}
	renewed := new(updated)
	m.replaceHold(cl, renewed)
	if confirmed {
		m.skipWaiters(updated.Locks[0])
		m.grantWaiters()
	}
	return renewed
}

// isPlainRenewal compares all other fields that renew sets. An ending hold needs replaceHold for its parts.
func isPlainRenewal(old, h *schema.Hold) bool {
	return h.Contact == old.Contact && h.Pin.Pinned == old.Pin.Pinned && h.SharesTrouble(old) && h.Detail == old.Detail &&
		h.Resumed == old.Resumed && h.Run == old.Run && h.Ending == nil
}

func (m *Machine) renewInPlace(c *claim, turn uint64) {
	if !m.holds.isPrivate(c.pos) {
		c.hold = new(*c.hold)
		m.holds.setPrivate(c.pos, c.hold)
	}
	c.hold.Renewed, c.hold.Pin.Turn = m.now, turn
	m.moveToHead(c)
	m.postpone(c)
}

// renewalResult reads no field that renewInPlace writes, so a snapshot may call it on a private hold.
func renewalResult(h *schema.Hold) schema.Result {
	r := schema.Result{Fence: h.Fence, Locks: h.Locks, Ending: h.Ending}
	if h.Detail != nil {
		r.Slots, r.Takes = h.Detail.Numbers, h.Detail.Takes
	}
	return r
}

// lend returns the hold of a claim, or nil, for use outside the table. That hold never changes again.
func (m *View) lend(c *claim) *schema.Hold {
	if c.hold != nil {
		m.holds.lend(c.pos)
	}
	return c.hold
}

// lendFence is lend for a hold that may have ended.
func (m *Machine) lendFence(f schema.Fence) {
	if c := m.holds.byKey.get(uint64(f)); c != nil {
		m.lend(c)
	}
}

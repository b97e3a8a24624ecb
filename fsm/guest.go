package fsm

import (
	"fmt"
	"slices"
)

// formatGuests is the first format with Acquire.Guests, with parts, and with guests that are awaited.
const formatGuests = 7

// inner reports whether a guest with this Pass runs inside its parent's job, and shows no ticket.
func (p Pass) inner() bool { return p.Fence != 0 && p.Seal == Seal{} }

// parent returns the fence of the hold under which the request wants to run, or 0.
func (a *Acquire) parent() Fence {
	if a.Terms == nil {
		return 0
	}
	return a.Terms.Pass.Fence
}

// Lingers reports whether the hold's job has ended, so that only its guests keep it.
func (h *Hold) Lingers() bool { return h.reserved() && h.Detail.Guests }

// IsReservation reports whether the hold is a reservation, or is about to become one.
func (h *Hold) IsReservation() bool { return h.Details().Pass.Reserves() && !h.Detail.Guests }

func (h *Hold) awaited() bool { return h.Detail != nil && h.Detail.Awaited }

// awaitedTime is EndingTime for an awaited guest. Only the guest's own clock stops it without
// contact: it pauses after its Failover, and ends after its Limit.
func (h *Hold) awaitedTime() (span Millis) {
	until := func(at Millis) Millis { return max(at, h.Ending.At) - h.Ending.At }
	if h.Failover != 0 && !h.Pin.Pinned {
		return max(h.Notice, until(h.Renewed+h.Failover))
	}
	if h.Limit != 0 && h.Limit < maxTime {
		return until(max(h.Granted+h.Limit, h.Renewed)) + h.Notice
	}
	return 0
}

// admitGuest answers a request under another hold.
func (m *Machine) admitGuest(ask Ask, a Acquire) Result {
	r := m.checkPass(&a)
	if r.Code != Done {
		return r
	}
	parent := m.Hold(a.parent())
	if a.divides() {
		m.resolvePart(&a, parent)
	} else {
		a.Locks, a.Choice = parent.Locks, All
	}
	switch held, waits := m.claimsOf(claimant{a.Owner, a.ID}, a.Locks); {
	case held != nil:
		return m.reenter(ask, a.inModeOf(parent), held)
	case m.drained(a.Process) && !a.Terms.Pass.inner():
		return refused(fmt.Sprintf("the host %s is drained: see lockctl pauses", brief(a.Process.Host)))
	case len(waits) == 1 && a.Block && sameRequest(waits[0].wait.Request, a):
		return m.rejoinPart(ask, a, waits[0])
	case len(waits) > 0:
		return refused(fmt.Sprintf("this owner already waits for %s with another request", brief(a.Locks[0])))
	case a.divides():
		return m.acquirePart(ask, a)
	}
	return m.grant(ask, a.inModeOf(parent), a.Locks, nil, parent).granted(m.blocker(a.Locks), nil)
}

// inModeOf gives a guest's request the mode of its hold. A part has its slots as Detail.Amounts.
func (a Acquire) inModeOf(parent *Hold) Acquire {
	a.Mode, a.Slots = parent.Mode, parent.Slots
	if a.divides() {
		a.Mode, a.Slots = Exclusive, 0
	}
	return a
}

// checkPass returns Done if the parent admits the request. It confirms a reservation.
func (m *Machine) checkPass(a *Acquire) Result {
	if !a.Terms.Pass.inner() {
		return m.reserve(a.Terms.Pass, a.Locks)
	}
	h := m.Hold(a.parent())
	switch {
	case h == nil || h.Ending != nil || h.Notice == 0 || h.hasSuspension() || h.ID == RequestID{} || !slices.Contains(a.Inside, Outer{h.Fence, h.ID}):
		return Result{Code: NotHeld, Reason: "the outer job has lost its lock"}
	case !subset(a.Locks, h.Locks):
		return refused("the outer job does not hold all these locks")
	case len(m.lineage(h)) > MaxInside:
		return refused(fmt.Sprintf("a hold can be divided only %d levels deep", MaxInside))
	}
	return Result{}
}

func subset[T comparable](some, all []T) bool {
	return !slices.ContainsFunc(some, func(v T) bool { return !slices.Contains(all, v) })
}

// lineage returns a hold, its parent, and so on.
func (m *Machine) lineage(h *Hold) (list []*Hold) {
	for ; h != nil; h = m.Hold(h.Under()) {
		list = append(list, h)
	}
	return list
}

// ticketGuests returns the guests that have shown the hold's ticket, by fence.
func (m *Machine) ticketGuests(c *claim) []*claim {
	return slices.DeleteFunc(slices.Clone(m.guests[c.hold.Fence]), func(g *claim) bool { return g.hold.Detail.Pass.inner() })
}

// guestCause returns the cause that guests get when their parent ends.
func guestCause(cause Cause) Cause {
	if cause == CauseBroken || cause == CauseLimit || cause == CauseReplaced {
		return cause
	}
	return CauseUnreserved
}

// noticeGuests passes on the notice that a hold has just got.
func (m *Machine) noticeGuests(c *claim) {
	m.partsDirty = true
	for _, g := range m.ticketGuests(c) {
		if g.hold.Notice != 0 {
			m.giveNotice(g, guestCause(c.hold.Ending.Cause), c.hold.Ending.By)
		}
	}
}

// awaitGuests ends the inner guests of a hold that is about to end. It reports whether the hold must
// stay for other guests. The hold is then ending, and has no holder any more.
func (m *Machine) awaitGuests(c *claim, cause Cause, by string, exit Exit) bool {
	for _, g := range slices.Clone(m.guests[c.hold.Fence]) {
		if g.hold.Detail.Pass.inner() {
			m.endHold(g, guestCause(cause), by)
		}
	}
	if len(m.guests[c.hold.Fence]) == 0 {
		return false
	}
	if !c.hold.Detail.Guests {
		cause = guestCause(cause)
	}
	m.giveNotice(c, cause, by)
	m.dropHolder(c, exit)
	return true
}

// guestEnded ends a hold that has stayed only for this guest. The caller must call grantWaiters.
func (m *Machine) guestEnded(guest *Hold) {
	c := m.holds.byKey[uint64(guest.Under())]
	if c != nil && c.hold.reserved() && c.hold.Ending != nil && len(m.guests[c.hold.Fence]) == 0 {
		m.endRun(c, c.hold.Ending.Cause, c.hold.Ending.By, c.hold.Detail.Exit)
	}
}

// releaseLingering is recordLate for a hold that lingers.
func (m *Machine) releaseLingering(c *claim, exit Exit) Result {
	h, d := *c.hold, *c.hold.Detail
	if _, known := exit.Status(); known && d.Exit == ExitUnknown {
		d.Exit, h.Detail = exit, &d
		m.replaceHold(c, &h)
	}
	return Result{Code: NotHeld, Owner: m.blocker(h.Locks)}
}

// withoutParents returns the locks that choose gives a request. If these need the failover of a hold
// with guests, it makes that hold linger, and chooses again.
func (m *Machine) withoutParents(a *Acquire, choose func() []string) []string {
	for {
		locks := choose()
		parent := m.forfeitParent(a, locks)
		if parent == nil {
			return locks
		}
		m.endHold(parent, CauseFailover, "")
	}
}

func (m *Machine) forfeitParent(a *Acquire, locks []string) *claim {
	if len(m.guests) == 0 {
		return nil
	}
	for _, name := range locks {
		l := m.locks[name]
		if l == nil || l.admits(m.demand(a, name)) {
			continue
		}
		for s := l.forfeit.parents.first(); s != nil; s = l.forfeit.parents.after(s.claim.hold.rank()) {
			if len(m.ticketGuests(s.claim)) > 0 {
				return s.claim
			}
		}
	}
	return nil
}

// addGuest enters a new claim in Machine.guests or Machine.parts, if it has a parent.
func (m *Machine) addGuest(c *claim) {
	if c.hold != nil && c.hold.Under() != 0 {
		m.guests[c.hold.Under()] = append(m.guests[c.hold.Under()], c)
	} else if c.wait != nil && c.wait.Request.parent() != 0 {
		m.countPart(c, 1)
	}
}

func (m *Machine) removeGuest(c *claim) {
	if c.hold != nil && c.hold.Under() != 0 {
		f := c.hold.Under()
		i, _ := slices.BinarySearchFunc(m.guests[f], c, byAge)
		m.guests[f] = slices.Delete(m.guests[f], i, i+1)
		if len(m.guests[f]) == 0 {
			delete(m.guests, f)
		}
	} else if c.wait != nil && c.wait.Request.parent() != 0 {
		m.countPart(c, -1)
	}
}

func (m *Machine) checkGuests() error {
	indexed := 0
	for _, c := range m.holds.claims {
		h := c.hold
		if h.Detail == nil && h.Ending == nil && len(m.guests) == 0 {
			continue
		}
		indexed += len(m.guests[h.Fence])
		if h.Under() != 0 {
			indexed--
		}
		switch d, parent := h.Details(), m.Hold(h.Under()); {
		case d.Pass != Pass{} && h.hasSuspension():
			return fmt.Errorf("I27: fence %d has a ticket, and is suspended", h.Fence)
		case d.Reserved && (!d.Pass.Reserves() || h.Ask != Ask{} || h.Process != Process{} && !d.Guests || h.Lease != 0 || h.Attended()):
			return fmt.Errorf("I27: the reservation %d has no seal, or depends on a holder", h.Fence)
		case d.Reserved && h.Ending != nil && len(m.ticketGuests(c)) == 0:
			return fmt.Errorf("I27: the reservation %d is ending, but has no guests", h.Fence)
		case h.Lingers() && h.Ending == nil, !h.Lingers() && h.Ending != nil && h.Ending.Cause != guestCause(h.Ending.Cause):
			return fmt.Errorf("I27: the ending of fence %d does not fit the state of its job", h.Fence)
		case (d.Guests || d.Part || d.Awaited) && m.format < formatGuests, (d.Part || d.Awaited) && h.Under() == 0:
			return fmt.Errorf("I27: fence %d has details of guests without a parent, or in format %d", h.Fence, m.format)
		case h.Under() == 0:
		case parent == nil || parent.Fence >= h.Fence || parent.hasSuspension() || !subset(h.Locks, parent.Locks):
			return fmt.Errorf("I27: the guest %d has no parent with its locks", h.Fence)
		case !d.Part && (!slices.Equal(parent.Locks, h.Locks) || !slices.Equal(parent.Details().Numbers, d.Numbers)):
			return fmt.Errorf("I27: the guest %d lacks locks or slots of its parent", h.Fence)
		case d.Pass.inner():
		case !parent.reserved() && !parent.Details().Guests:
			return fmt.Errorf("I27: the parent of the guest %d has no ticket", h.Fence)
		case parent.Ending != nil && h.Notice != 0 && h.Ending == nil:
			return fmt.Errorf("I27: the guest %d has not been given notice", h.Fence)
		}
	}
	if indexed != 0 {
		return fmt.Errorf("I8: the index of guests is wrong by %d", indexed)
	}
	return m.checkDivision()
}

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
func (h *Hold) Lingers() bool { return h.reserved() && !h.IsReservation() }

// IsReservation reports whether the hold is a reservation, or is about to become one.
func (h *Hold) IsReservation() bool { return h.Details().Pass.Reserves() && !h.Detail.Guests }

func (h *Hold) hasOwnTicket() bool { return h.Detail != nil && h.Detail.OwnSeal != Seal{} }

// admitGuest answers a request under another hold.
func (m *Machine) admitGuest(ask Ask, a Acquire, returned bool) Result {
	r := m.checkPass(&a)
	if r.Code != Done {
		return r
	}
	m.resolveTicket(&a)
	parent := m.Hold(a.parent())
	if len(m.lineage(parent)) > MaxInside {
		return refused(fmt.Sprintf("a hold can be divided only %d levels deep", MaxInside))
	}
	if a.divides() {
		m.resolvePart(&a, parent)
	} else {
		a.Locks, a.Choice = parent.Locks, All
	}
	switch held, waits := m.claimsOf(claimant{a.Owner, a.ID}, a.Locks); {
	case held != nil:
		return m.reenter(ask, a.inModeOf(parent), held)
	case len(waits) > 0 && m.format < formatGuests: // answers are part of the table, so this text cannot change
		return refused(fmt.Sprintf("this owner already waits for %s without the ticket", brief(a.Locks[0])))
	case m.heldBackByDrain(&a):
		return refused(fmt.Sprintf("the host %s is drained: see lockctl pauses", brief(a.Process.Host)))
	case len(waits) == 1 && a.Block && sameRequest(waits[0].wait.Request, a):
		return m.rejoinPart(ask, a, waits[0], returned)
	case len(waits) > 0:
		return refused(fmt.Sprintf("this owner already waits for %s with another request", brief(a.Locks[0])))
	}
	if reason := m.overShare(&a, returned); reason != "" {
		return refused(reason)
	}
	if a.divides() {
		return m.acquirePart(ask, a, returned)
	}
	if text := m.stoppedText(parent); text != "" && m.startsJob(&a) {
		return refused(text + ", and belongs to this reservation: use its other slots with --take, or reserve again; see lockctl pauses")
	}
	return m.grant(ask, a.inModeOf(parent), a.Locks, nil, parent).granted(m.blocker(a.Locks), nil)
}

// heldBackByDrain reports whether a drain applies to a request. A drain lets running jobs finish, so it
// spares inner guests.
func (m *Machine) heldBackByDrain(a *Acquire) bool {
	return m.drained(a.Process) && !a.Wants().Pass.inner()
}

// resolveTicket makes a request with the ticket of a part name that part as its parent.
func (m *Machine) resolveTicket(a *Acquire) {
	if c := m.ticketHolder(a.Wants().Pass); c != nil && c.hold.Fence != a.parent() {
		t := *a.Terms
		t.Pass.Fence, a.Terms = c.hold.Fence, &t
	}
}

// ticketHolder returns the hold that has given out a ticket, or nil.
func (m *Machine) ticketHolder(p Pass) *claim {
	if c := m.holds.byKey.get(uint64(p.Fence)); c != nil && c.hold.Details().Pass == (Pass{Seal: p.Seal}) {
		return c
	}
	if parts := m.tickets[p]; len(parts) > 0 {
		return parts[0]
	}
	return nil
}

// ticketOf returns the ticket of a part with guests. It has the fence of the outermost hold, which all
// guests show to stores.
func (m *Machine) ticketOf(part *Hold) Pass {
	above := m.lineage(part)
	return Pass{above[len(above)-1].Fence, part.Detail.OwnSeal}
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
	}
	return Result{}
}

func subset[T comparable](some, all []T) bool {
	return !slices.ContainsFunc(some, func(v T) bool { return !slices.Contains(all, v) })
}

// lineage returns a hold, its parent, and so on.
func (m *Machine) lineage(h *Hold) (list []*Hold) {
	for ; h != nil; h = m.parentOf(h) {
		list = append(list, h)
	}
	return list
}

// withLastingGuests returns a hold, the guests that would outlast it, their guests, and so on, by fence.
func (m *Machine) withLastingGuests(c *claim) []*claim {
	list := []*claim{c}
	for i := 0; i < len(list); i++ {
		for _, g := range m.guests[list[i].hold.Fence] {
			if m.outlastsParent(g) {
				list = append(list, g)
			}
		}
	}
	slices.SortFunc(list, byAge)
	return list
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
	for _, g := range m.guests[c.hold.Fence] {
		e := c.hold.Ending
		if g.hold.showsTicket() && g.hold.Notice != 0 && g.hold.takesNotice(guestCause(e.Cause)) {
			m.beginEnding(g, Ending{Cause: guestCause(e.Cause), By: e.By, Wary: e.Wary})
		}
	}
}

// awaitGuests ends the inner guests of a hold that is about to end, or gives them notice. It reports whether
// the hold must stay for guests. The hold is then ending, and has no holder any more.
func (m *Machine) awaitGuests(c *claim, cause Cause, by string, exit Exit) bool {
	for _, g := range slices.Clone(m.guests[c.hold.Fence]) {
		switch {
		case g.hold.showsTicket():
		case !g.hold.Detail.Awaited:
			m.endHold(g, guestCause(cause), by)
		case g.hold.Notice != 0:
			m.giveNotice(g, guestCause(cause), by)
		}
	}
	if len(m.guests[c.hold.Fence]) == 0 {
		return false
	}
	if c.hold.IsReservation() {
		cause = guestCause(cause)
	}
	m.giveNotice(c, cause, by)
	m.dropHolder(c, exit)
	return true
}

// guestEnded ends a hold that has stayed only for this guest. The caller must call grantWaiters.
func (m *Machine) guestEnded(guest *Hold) {
	c := m.holds.byKey.get(uint64(guest.Under()))
	if c != nil && c.hold.reserved() && c.hold.Ending != nil && len(m.guests[c.hold.Fence]) == 0 {
		m.endRun(c, c.hold.Ending.Cause, c.hold.Ending.By, c.hold.Detail.Exit)
	}
}

// releaseLingering is recordLate for a hold that lingers.
func (m *Machine) releaseLingering(c *claim, exit Exit) Result {
	h, d := *c.hold, *c.hold.Detail
	exit = m.lateExit(h.Ending.Cause, d.Exit, exit, h.Call.Name != "" && !d.Job.Reports)
	if exit != d.Exit {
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
		l := m.locks.get(name)
		if l == nil || l.admits(m.demand(a, name)) {
			continue
		}
		if c := m.firstToLinger(&l.forfeit.holders, &l.forfeit.parents, l.obstructs(m.demand(a, name))); c != nil {
			return c
		}
	}
	return nil
}

// firstToLinger returns the first of the forfeit holds that obstructs, and whose guests would outlast it, or nil.
// withTickets has those of them that admit guests. The others matter only if an inner guest is awaited.
func (m *Machine) firstToLinger(forfeit, withTickets *rankTree, obstructs func(*Hold) bool) *claim {
	holds := withTickets
	if m.awaitedInner > 0 {
		holds = forfeit
	}
	for s := holds.first(); s != nil; s = holds.after(s.claim.hold.rank()) {
		if m.wouldLinger(s.claim) && obstructs(s.claim.hold) {
			return s.claim
		}
	}
	return nil
}

// countGuest enters a claim that has a parent in the indexes of guests and parts if n is 1, and removes it
// if n is -1. The claim must have its seats.
func (m *Machine) countGuest(c *claim, n int) {
	h := c.hold
	if h == nil && c.wait.Request.parent() != 0 {
		m.countPartWaiter(c, n)
	}
	if h == nil || h.Under() == 0 {
		return
	}
	countByAge(m.guests, h.Under(), c, n)
	if h.hasOwnTicket() {
		countByAge(m.tickets, m.ticketOf(h), c, n)
	}
	switch {
	case !h.isPart():
	case n > 0:
		m.countPart(c, n)
		m.countPartContact(c, n)
	default:
		m.countPartContact(c, n)
		m.countPart(c, n)
	}
}

// countByAge adds a hold, which must be the youngest, to a list in an index if n is 1. It removes it if n is -1.
func countByAge[K comparable](index map[K][]*claim, key K, c *claim, n int) {
	if n > 0 {
		index[key] = append(index[key], c)
		return
	}
	i, _ := slices.BinarySearchFunc(index[key], c, byAge)
	index[key] = slices.Delete(index[key], i, i+1)
	if len(index[key]) == 0 {
		delete(index, key)
	}
}

func (h *Hold) dependsOnHolder() bool {
	needsProcess := h.Process != Process{} && h.IsReservation() // a lingering hold only records it
	return h.Detail.Awaited || h.Ask != Ask{} || needsProcess || h.Lease != 0 || h.Attended()
}

func (m *Machine) checkGuests() error {
	indexed, tickets := 0, make(map[Pass]bool)
	for _, c := range m.holds.claims {
		h := c.hold
		if h.Detail == nil && h.Ending == nil && len(m.guests) == 0 {
			continue
		}
		indexed += len(m.guests[h.Fence])
		if h.hasOwnTicket() {
			tickets[m.ticketOf(h)] = true
		}
		if h.Under() != 0 {
			indexed--
		}
		d, parent := h.Details(), m.Hold(h.Under())
		hasGuestDetails := d.Guests || d.Part || d.Awaited
		switch {
		case d.Pass != Pass{} && h.hasSuspension():
			return fmt.Errorf("I27: fence %d has a ticket, and is suspended", h.Fence)
		case d.Reserved && !d.Pass.Reserves() && !h.hasOwnTicket() && m.format < formatAwaited:
			return fmt.Errorf("I27: the reservation %d has no seal", h.Fence)
		case d.Reserved && h.dependsOnHolder():
			return fmt.Errorf("I27: the reservation %d has a holder", h.Fence)
		case m.mustBecomeAwaited(h):
			return fmt.Errorf("I27: another job could end fence %d, which is pinned", h.Fence)
		case d.Reserved && h.Ending != nil && !m.wouldLinger(c):
			return fmt.Errorf("I27: the reservation %d is ending, but has no guests", h.Fence)
		case h.Lingers() && h.Ending == nil, !h.Lingers() && h.Ending != nil && !h.GivingWay() && h.Ending.Cause != guestCause(h.Ending.Cause):
			return fmt.Errorf("I27: the ending of fence %d does not fit the state of its job", h.Fence)
		case hasGuestDetails && m.format < formatGuests, d.Part && h.Under() == 0,
			d.Awaited && h.Under() == 0 && m.format < formatAwaited:
			return fmt.Errorf("I27: fence %d has details of guests without a parent, or in format %d", h.Fence, m.format)
		case h.hasOwnTicket() != (d.Guests && h.Under() != 0), h.hasOwnTicket() && (!d.Part || d.Pass.inner()):
			return fmt.Errorf("I27: fence %d has a ticket of its own, but is no part with guests, or the reverse", h.Fence)
		case h.hasOwnTicket() && !slices.Contains(m.tickets[m.ticketOf(h)], c):
			return fmt.Errorf("I8: the part %d is not found by its ticket", h.Fence)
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
	if indexed != 0 || len(tickets) != len(m.tickets) {
		return fmt.Errorf("I8: the index of guests is wrong by %d, and that of tickets by %d", indexed, len(m.tickets)-len(tickets))
	}
	return m.checkDivided()
}

package fsm

import (
	"cmp"
	"fmt"
	"slices"
)

// formatParts is the first format in which parts fail over, and may have tickets of their own.
const formatParts = 8

// divides reports whether the request is for a part of another hold.
func (a *Acquire) divides() bool { return a.parent() != 0 && (a.Terms.Take > 0 || len(a.Amounts) > 0) }

// resolvePart is resolveTake for a part. Without a count, a part consists of whole locks.
func (m *Machine) resolvePart(a *Acquire, parent *Hold) {
	pooled := func(name string) bool { return m.pools.Count(name) != 0 || len(parent.slotsIn(name)) > 0 }
	if len(a.Amounts) == 0 && slices.ContainsFunc(a.Locks, pooled) {
		a.Mode = Slots
	}
}

// slotsIn returns the hold's slots in one lock. h may be nil.
func (h *Hold) slotsIn(name string) []uint32 {
	if h == nil || !slices.Contains(h.Locks, name) {
		return nil
	}
	return h.SlotsOf(slices.Index(h.Locks, name))
}

// givesParts reports whether requests may wait for parts of the hold. h may be nil.
func (h *Hold) givesParts() bool { return h != nil && h.Ending == nil && !h.hasSuspension() }

// stock returns the slots of one lock that a request's parent can give out, and how many these are. A
// parent without numbers has the whole pool: the numbers below size.
func (m *Machine) stock(a *Acquire, name string) (numbers []uint32, size int) {
	numbers = m.Hold(a.parent()).slotsIn(name)
	return numbers, cmp.Or(len(numbers), int(min(m.demand(a, name).count, MaxTake)))
}

// unfitPart is unfit for a part.
func (m *Machine) unfitPart(a *Acquire) string {
	switch parent, take := m.Hold(a.parent()), int(a.Terms.Take); {
	case parent == nil:
		return ""
	case slices.ContainsFunc(a.Locks, func(name string) bool { return parent.ShareOf(name).Mode == Shared }):
		return "a shared hold has no slots to divide"
	case len(a.Amounts) > 0:
	case a.Mode != Slots && (take > len(a.Locks) || take != a.names()):
		return fmt.Sprintf("the request takes %d locks, but names %d; for slots, give their count (--slots)", take, len(a.Locks))
	case a.Mode != Slots:
		return ""
	}
	total := 0
	for _, name := range a.Locks {
		take := int(a.ShareOf(name).Take)
		_, has := m.stock(a, name)
		total += cmp.Or(take, has)
		if a.Choice == All && total > MaxTake {
			return fmt.Sprintf("a request can take at most %d slots", MaxTake)
		}
		if take > has {
			return fmt.Sprintf("the request takes %d slots, but the hold that it divides has only %d of %s", take, has, brief(name))
		}
	}
	return ""
}

// partFits reports whether a request can have its part of one lock. Parts whose Contact is from or higher
// count as ended.
func (m *Machine) partFits(a *Acquire, name string, from Contact) bool {
	take := int(a.ShareOf(name).Take)
	if take == 0 && m.format < formatParts && m.hasDistantRival(a.parent(), name) {
		return false
	}
	stock, size := m.stock(a, name)
	avoided, _ := m.stoppedStock(a, name)
	return !m.LacksSlots(a, name) && m.division(a.parent(), name).fits(take, size, stock, avoided, from)
}

// hasDistantRival reports whether a part above the request shares its lock with other parts. Below
// formatParts, these delay a request for all that its parent has.
func (m *Machine) hasDistantRival(parent Fence, name string) bool {
	return slices.ContainsFunc(m.lineage(m.Hold(parent)), func(h *Hold) bool { return h.isPart() && m.division(h.Under(), name).parts > 1 })
}

// freePart returns the slots of one lock for a request that fits.
func (m *Machine) freePart(a *Acquire, name string) []uint32 {
	stock, size := m.stock(a, name)
	avoided, _ := m.stoppedStock(a, name)
	numbers := m.division(a.parent(), name).taken.appendFree(nil, cmp.Or(int(a.ShareOf(name).Take), size), positions(stock, avoided))
	for i := 0; i < len(numbers) && len(stock) > 0; i++ {
		numbers[i] = stock[numbers[i]]
	}
	return numbers
}

// choosePart is chooseLocks for a part. The request gets nothing from the blocked queues.
func (m *Machine) choosePart(a *Acquire, blocked map[partQueue]bool, from Contact) []string {
	without := func(from Contact) []string {
		return a.choose(func(i int) bool {
			return !blocked[partQueue{a.parent(), a.Locks[i]}] && m.partFits(a, a.Locks[i], from)
		})
	}
	if locks := without(contacts); locks != nil || len(m.unrenewed) == 0 || m.format < formatParts {
		return locks
	}
	return without(from)
}

// block notes that a request stays in its queues, so that the waiters behind it must wait too.
func (m *Machine) block(a *Acquire, blocked map[partQueue]bool) {
	for _, name := range m.OpenLocks(a) {
		blocked[partQueue{a.parent(), name}] = true
	}
}

// clearPart returns the locks that a request gets now, or nil. It ends the forfeit parts in its way, as
// withoutParents and makeRoom do for holds, and reports whether there were any.
func (m *Machine) clearPart(a *Acquire, blocked map[partQueue]bool) (locks []string, ended bool) {
	for {
		locks = m.choosePart(a, blocked, ContactForfeit)
		parent := m.forfeitPartWithGuests(a, locks)
		if parent == nil {
			break
		}
		m.endHold(parent, CauseFailover, "")
		ended = true
	}
	for _, name := range locks {
		for !m.partFits(a, name, contacts) {
			m.endHold(firstHold(&m.division(a.parent(), name).silent[ContactForfeit], m.obstructsPart(a, name)), CauseFailover, "")
			ended = true
		}
	}
	return locks, ended
}

func (m *Machine) forfeitPartWithGuests(a *Acquire, locks []string) *claim {
	for _, name := range locks {
		d := m.division(a.parent(), name)
		if c := m.firstToLinger(&d.silent[ContactForfeit], &d.parents, m.obstructsPart(a, name)); c != nil && !m.partFits(a, name, contacts) {
			return c
		}
	}
	return nil
}

func (m *Machine) grantPart(ask Ask, a Acquire, locks []string, w *Wait) *Hold {
	parent := m.Hold(a.parent())
	d := Detail{Reason: parent.Details().Reason}
	amounts := make([]Amount, len(locks))
	for i, name := range locks {
		numbers := m.freePart(&a, name)
		d.Numbers, d.Takes = append(d.Numbers, numbers...), append(d.Takes, uint32(len(numbers)))
		if share := parent.ShareOf(name); share.Mode == Slots {
			amounts[i], d.Amounts = Amount{Take: d.Takes[i], Count: share.Count}, amounts
		}
	}
	if d.Numbers == nil {
		d.Takes = nil
	}
	return m.grant(ask, a.inModeOf(parent), locks, w, &Hold{Detail: &d})
}

// acquirePart answers a new request for a part. For returned, see Acquire.Returned.
func (m *Machine) acquirePart(ask Ask, a Acquire, returned bool) Result {
	if reason := m.unfitPart(&a); reason != "" {
		return refused(reason)
	}
	w := &Wait{Ticket: m.ticket + 1, Ask: ask, Since: m.now, Missed: m.clock.Missed(), Request: a, Asked: m.ago(0)}
	if m.format >= formatParts {
		w.Returned = m.lastReturn(ask, returned || a.Block && a.Turn > 1)
	}
	m.respiteForfeit(w)
	blocked, place := make(map[partQueue]bool), 1
	if all := m.parts[partQueue{parent: a.parent()}]; all != nil {
		place += all.ahead(w.rank())
	}
	for c := range m.partWaiters(m.queuesOf(a.parent()), blocked) {
		if w.rank().before(c.wait.rank()) {
			break
		}
		// A waiter can be ready here if its node has returned with this request.
		if earlier := &c.wait.Request; m.format >= formatParts || m.choosePart(earlier, blocked, contacts) == nil {
			m.block(earlier, blocked)
		}
	}
	owner := m.Hold(a.parent()).Owner
	locks, _ := m.clearPart(&a, blocked)
	m.grantWaiters() // grants nothing here, but empties m.dirty
	if locks != nil {
		return m.grantPart(ask, a, locks, nil).granted(owner, nil)
	}
	m.respiteUnwanted(w)
	m.want(&a)
	if !a.Block {
		r := Result{Code: Busy, Owner: owner}
		if m.choosePart(&a, blocked, ContactWanted) != nil {
			r.Reason = ReasonHeadStart
		}
		return r
	}
	m.ticket++
	m.addWait(w)
	m.events = append(m.events, m.waitEvent(EventQueued, w))
	return Result{Code: Queued, Ticket: w.Ticket, Place: place, Owner: owner}
}

// rejoinPart is rejoin for a part.
func (m *Machine) rejoinPart(ask Ask, a Acquire, c *claim, returned bool) Result {
	if returned && m.format >= formatParts {
		m.markReturned(c)
	}
	m.renewWait(ask, a, c)
	back := m.returningParts(c)
	m.noteMissedFailovers(back...)
	m.requeueParts(back)
	return Result{Code: Queued, Ticket: c.wait.Ticket, Owner: m.Hold(a.parent()).Owner}
}

// grantParts grants the waiters for parts, and ends those whose parent admits no more guests. Neither
// changes what the waiters in the locks' queues can get, so it runs after grantWaiters.
func (m *Machine) grantParts() {
	for len(m.dirtyParents) > 0 {
		slices.Sort(m.dirtyParents)
		parents := slices.Compact(m.dirtyParents)
		m.dirtyParents = nil
		done := m.servePartWaiters(parents)
		if !done {
			m.dirtyParents = append(m.dirtyParents, parents...)
		}
		m.grantWaiters() // grants nothing here, but empties m.dirty
	}
}

// servePartWaiters does the work of grantParts for some parents. It stops after a failover, which may
// have ended one of the parents.
func (m *Machine) servePartWaiters(parents []Fence) (done bool) {
	blocked := make(map[partQueue]bool)
	for c := range m.partWaiters(m.queuesOf(parents...), blocked) {
		w := c.wait
		if !m.Hold(w.Request.parent()).givesParts() {
			m.refuseWaiter(w, CauseUnreserved, "")
			continue
		}
		locks, failover := m.clearPart(&w.Request, blocked)
		if locks == nil {
			m.block(&w.Request, blocked)
		} else {
			m.remove(c)
			h := m.grantPart(w.Ask, w.Request, locks, w)
			m.updateAnswer(w.Ask, h.granted(h.Owner, nil))
		}
		if failover {
			return false
		}
	}
	return true
}

// beginPartFailovers is the change to formatParts. Until then, the Contact of a part has followed the queues of
// its locks, so it says nothing about the waiters for parts.
func (m *Machine) beginPartFailovers() {
	silent := slices.DeleteFunc(m.unrenewedByFence(), func(h *Hold) bool { return !h.isPart() || h.Contact < ContactLate })
	for _, h := range silent {
		m.setContact(m.unrenewed[h.Fence], ContactWatched, 0) // so that the first markLate calls the roll
	}
	for _, h := range silent {
		m.markLate(m.unrenewed[h.Fence])
	}
	m.markAllPartsDirty()
}

func (m *Machine) checkDivided() error {
	for _, c := range m.holds.claims {
		if c.hold.isPart() && !c.hold.liesWithin(m.Hold(c.hold.Under())) {
			return fmt.Errorf("I30: the part %d has slots that its parent lacks", c.hold.Fence)
		}
	}
	for _, c := range m.waits.claims {
		a := &c.wait.Request
		switch parent := m.Hold(a.parent()); {
		case a.parent() == 0:
		case parent == nil || parent.Ending != nil || !a.divides() || !subset(a.Locks, parent.Locks):
			return fmt.Errorf("I30: ticket %d waits for a part of no hold", c.wait.Ticket)
		case c.absent != m.PassedOver(c.wait):
			return fmt.Errorf("I12: ticket %d: passed over is %v, but should not be", c.wait.Ticket, c.absent)
		}
	}
	blocked := make(map[partQueue]bool)
	for c := range m.partWaiters(m.partQueues(), blocked) {
		if m.choosePart(&c.wait.Request, blocked, ContactForfeit) != nil {
			return fmt.Errorf("I4: ticket %d could be granted its part", c.wait.Ticket)
		}
		m.block(&c.wait.Request, blocked)
	}
	return m.checkDivisions()
}

func (h *Hold) liesWithin(parent *Hold) bool {
	for _, name := range h.Locks {
		stock := parent.slotsIn(name)
		foreign := func(number uint32) bool { _, found := slices.BinarySearch(stock, number); return !found }
		if len(stock) > 0 && slices.ContainsFunc(h.slotsIn(name), foreign) {
			return false
		}
	}
	return true
}

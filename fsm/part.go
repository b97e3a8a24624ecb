package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Parts are granted in queue order, and --try, --timeout and --priority apply. A deadlock of nested calls that leads through
// parts is reported too, but not always at once.
//
// A guest with --take and --guests gets a new ticket, which cannot end or extend the reservation. The guests of the new
// ticket have only the part's slots, and end when the part ends.
//
// An ordinary request under a ticket is a step, and gets a part. A grant stop of the lock stops the steps. Guests with
// --take that ask after a waiting step stay behind it.
//
// A step inside a step gets another of the ticket's locks, if it names one. To use the outer step's lock, it needs
// --reentrant.

// formatParts is the first format in which parts fail over, and may have tickets of their own.
// Below it, the end of a part visits the first waiter of each parent in the table.
const formatParts = 8

// resolvePart is resolveTake for a part. Without a count, a part consists of whole locks.
func (m *Machine) resolvePart(a *schema.Acquire, parent *schema.Hold) {
	pooled := func(name string) bool { return m.pools.Count(name) != 0 || len(parent.SlotsIn(name)) > 0 }
	if len(a.Amounts) == 0 && slices.ContainsFunc(a.Locks, pooled) {
		a.Mode = schema.Slots
	}
}

// givesParts reports whether requests may wait for parts of the hold. h may be nil.
func givesParts(h *schema.Hold) bool { return h != nil && h.Ending == nil && !hasSuspension(h) }

// stock returns the slots of one lock that a request's parent can give out, and how many these are. A
// parent without numbers has the whole pool: the numbers below size.
func (m *View) stock(a *schema.Acquire, name string) (numbers []uint32, size int) {
	numbers = m.Hold(a.Parent()).SlotsIn(name)
	return numbers, cmp.Or(len(numbers), int(min(m.demand(a, name).count, schema.MaxTake)))
}

// unfitPart is unfit for a part.
func (m *Machine) unfitPart(a *schema.Acquire) string {
	switch parent, take := m.Hold(a.Parent()), int(a.Terms.Take); {
	case parent == nil:
		return ""
	case slices.ContainsFunc(a.Locks, func(name string) bool { return parent.ShareOf(name).Mode == schema.Shared }):
		return "a shared hold has no slots to divide"
	case len(a.Amounts) > 0:
	case a.Mode != schema.Slots && (take > len(a.Locks) || take != requestNames(a)):
		return fmt.Sprintf("the request takes %d locks, but names %d; for slots, give their count (--slots)", take, len(a.Locks))
	case a.Mode != schema.Slots:
		return ""
	}
	total := 0
	for _, name := range a.Locks {
		take := int(a.ShareOf(name).Take)
		_, has := m.stock(a, name)
		total += cmp.Or(take, has)
		if a.Choice == schema.All && total > schema.MaxTake {
			return fmt.Sprintf("a request can take at most %d slots", schema.MaxTake)
		}
		if take > has {
			return fmt.Sprintf("the request takes %d slots, but the hold that it divides has only %d of %s", take, has, wire.Brief(name))
		}
	}
	return ""
}

// partFits reports whether a request can have its part of one lock. Parts whose Contact is from or higher
// count as ended.
func (m *Machine) partFits(a *schema.Acquire, name string, from schema.Contact) bool {
	take := int(a.ShareOf(name).Take)
	if take == 0 && m.format < formatParts && m.hasDistantRival(a.Parent(), name) {
		return false
	}
	stock, size := m.stock(a, name)
	avoided, _ := m.stoppedStock(a, name)
	return !m.LacksSlots(a, name) && m.division(a.Parent(), name).fits(take, size, stock, avoided, from)
}

// hasDistantRival reports whether a part above the request shares its lock with other parts. Below
// formatParts, these delay a request for all that its parent has.
func (m *Machine) hasDistantRival(parent schema.Fence, name string) bool {
	return slices.ContainsFunc(m.lineage(m.Hold(parent)), func(h *schema.Hold) bool { return isPart(h) && m.division(h.Under(), name).parts > 1 })
}

// freePart returns the slots of one lock for a request that fits.
func (m *Machine) freePart(a *schema.Acquire, name string) []uint32 {
	stock, size := m.stock(a, name)
	avoided, _ := m.stoppedStock(a, name)
	numbers := m.division(a.Parent(), name).taken.appendFree(nil, cmp.Or(int(a.ShareOf(name).Take), size), positions(stock, avoided))
	for i := 0; i < len(numbers) && len(stock) > 0; i++ {
		numbers[i] = stock[numbers[i]]
	}
	return numbers
}

// choosePart is chooseLocks for a part. The request gets nothing from the blocked queues.
func (m *Machine) choosePart(a *schema.Acquire, blocked map[partQueue]bool, from schema.Contact) []string {
	without := func(from schema.Contact) []string {
		return chooseLocks(a, func(i int) bool {
			return !blocked[partQueue{a.Parent(), a.Locks[i]}] && !m.pausesPart(a, a.Locks[i]) && m.partFits(a, a.Locks[i], from)
		})
	}
	if locks := without(schema.Contacts); locks != nil || len(m.unrenewed) == 0 || m.format < formatParts {
		return locks
	}
	return without(from)
}

// block notes that a request stays in its queues, so that the waiters behind it must wait too.
func (m *Machine) block(a *schema.Acquire, blocked map[partQueue]bool) {
	for _, name := range m.OpenLocks(a) {
		blocked[partQueue{a.Parent(), name}] = true
	}
}

// clearPart returns the locks that a request gets now, or nil. It ends the forfeit parts in its way, as
// withoutParents and makeRoom do for holds, and reports whether there were any.
func (m *Machine) clearPart(a *schema.Acquire, blocked map[partQueue]bool) (locks []string, ended bool) {
	for {
		locks = m.choosePart(a, blocked, schema.ContactForfeit)
		parent := m.forfeitPartWithGuests(a, locks)
		if parent == nil {
			break
		}
		m.endHold(parent, schema.CauseFailover, "")
		ended = true
	}
	for _, name := range locks {
		for !m.partFits(a, name, schema.Contacts) {
			m.endHold(firstHold(&m.division(a.Parent(), name).silent[schema.ContactForfeit], m.obstructsPart(a, name)), schema.CauseFailover, "")
			ended = true
		}
	}
	return locks, ended
}

func (m *Machine) forfeitPartWithGuests(a *schema.Acquire, locks []string) *claim {
	for _, name := range locks {
		d := m.division(a.Parent(), name)
		if c := m.firstToLinger(&d.silent[schema.ContactForfeit], &d.parents, m.obstructsPart(a, name)); c != nil && !m.partFits(a, name, schema.Contacts) {
			return c
		}
	}
	return nil
}

func (m *Machine) grantPart(ask schema.Ask, a schema.Acquire, locks []string, w *schema.Wait) *schema.Hold {
	parent := m.Hold(a.Parent())
	d := schema.Detail{Reason: parent.Details().Reason}
	amounts := make([]schema.Amount, len(locks))
	for i, name := range locks {
		numbers := m.freePart(&a, name)
		d.Numbers, d.Takes = append(d.Numbers, numbers...), append(d.Takes, uint32(len(numbers)))
		if share := parent.ShareOf(name); share.Mode == schema.Slots {
			amounts[i], d.Amounts = schema.Amount{Take: d.Takes[i], Count: share.Count}, amounts
		}
	}
	if d.Numbers == nil {
		d.Takes = nil
	}
	return m.grant(ask, inModeOf(a, parent), locks, w, &schema.Hold{Detail: &d})
}

// acquirePart answers a new request for a part. For returned, see Acquire.Returned.
//
// A guest that takes slots waits outside the lock's queue, because the waiters there wait for its parent. An inner call
// with --take is such a guest without a ticket. The outer shepherd already covers its processes, so it never prolongs
// the hold.
func (m *Machine) acquirePart(ask schema.Ask, a schema.Acquire, returned bool) schema.Result {
	if reason := m.unfitPart(&a); reason != "" {
		return refused(reason)
	}
	w := &schema.Wait{QueueNumber: m.queueNumber + 1, Ask: ask, Since: m.now, Missed: m.clock.Missed(), Request: a, Asked: m.ago(0), Within: m.enclosing(&a)}
	if m.format >= formatParts {
		w.Returned = m.lastReturn(ask, returned || a.Block && a.Turn > 1)
	}
	m.restartForfeitFailoverTimes(w)
	blocked, place := make(map[partQueue]bool), 1
	if all := m.parts[partQueue{parent: a.Parent()}]; all != nil {
		place += all.ahead(w.Rank())
	}
	for c := range m.partWaiters(m.queuesOf(a.Parent()), blocked) {
		if w.Rank().Before(c.wait.Rank()) {
			break
		}
		// A waiter can be ready here if its node has returned with this request.
		if earlier := &c.wait.Request; m.format >= formatParts || m.choosePart(earlier, blocked, schema.Contacts) == nil {
			m.block(earlier, blocked)
		}
	}
	owner := m.Hold(a.Parent()).Owner
	locks, _ := m.clearPart(&a, blocked)
	m.grantWaiters() // grants nothing here, but empties m.dirty
	if locks != nil {
		return grantedResult(m.grantPart(ask, a, locks, nil), owner, nil)
	}
	if NeededLock(&a, func(name string) bool { return m.pausesPart(&a, name) }) != "" {
		owner = schema.OwnerPaused
	}
	m.restartUnwantedFailoverTimes(w)
	m.want(&a)
	if !a.Block {
		r := schema.Result{Code: schema.Busy, Owner: owner}
		if m.choosePart(&a, blocked, schema.ContactWanted) != nil {
			r.Reason = schema.ReasonHeadStart
		}
		return r
	}
	m.queueNumber++
	m.addWait(w)
	m.events = append(m.events, m.waitEvent(schema.EventQueued, w))
	return schema.Result{Code: schema.Queued, QueueNumber: w.QueueNumber, Place: place, Owner: owner}
}

// rejoinPart is rejoin for a part.
func (m *Machine) rejoinPart(ask schema.Ask, a schema.Acquire, c *claim, returned bool) schema.Result {
	if returned && m.format >= formatParts {
		m.markReturned(c)
	}
	m.renewWait(ask, a, c)
	delete(m.deadlocks.cycles, c.wait.QueueNumber) // it may have missed the event, so the next survey tells it again
	back := m.returningParts(c)
	m.noteMissedFailovers(back...)
	m.requeueParts(back)
	return schema.Result{Code: schema.Queued, QueueNumber: c.wait.QueueNumber, Owner: m.Hold(a.Parent()).Owner}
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
func (m *Machine) servePartWaiters(parents []schema.Fence) (done bool) {
	blocked := make(map[partQueue]bool)
	for c := range m.partWaiters(m.queuesOf(parents...), blocked) {
		w := c.wait
		if !givesParts(m.Hold(w.Request.Parent())) {
			m.refuseWaiter(w, schema.CauseUnreserved, "")
			continue
		}
		locks, failover := m.clearPart(&w.Request, blocked)
		if locks == nil {
			m.block(&w.Request, blocked)
		} else {
			m.remove(c)
			h := m.grantPart(w.Ask, w.Request, locks, w)
			m.updateAnswer(w.Ask, grantedResult(h, h.Owner, nil))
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
	silent := slices.DeleteFunc(m.unrenewedByFence(), func(h *schema.Hold) bool { return !isPart(h) || h.Contact < schema.ContactLate })
	for _, h := range silent {
		m.setContact(m.unrenewed[h.Fence], schema.ContactWatched, 0) // so that the first markLate calls the roll
	}
	for _, h := range silent {
		m.markLate(m.unrenewed[h.Fence])
	}
	m.markAllPartsDirty()
}

func (m checker) checkDivided() error {
	for _, c := range m.holds.claims {
		if isPart(c.hold) && !liesWithin(c.hold, m.Hold(c.hold.Under())) {
			return fmt.Errorf("I30: the part %d has slots that its parent lacks", c.hold.Fence)
		}
	}
	for _, c := range m.waits.claims {
		a := &c.wait.Request
		switch parent := m.Hold(a.Parent()); {
		case a.Parent() == 0:
		case parent == nil || parent.Ending != nil || !a.Divides() || !subset(a.Locks, parent.Locks):
			return fmt.Errorf("I30: queue number %d waits for a part of no hold", c.wait.QueueNumber)
		case c.absent != m.PassedOver(c.wait):
			return fmt.Errorf("I12: queue number %d: passed over is %v, but should not be", c.wait.QueueNumber, c.absent)
		}
	}
	blocked := make(map[partQueue]bool)
	for c := range m.partWaiters(m.partQueues(), blocked) {
		if m.choosePart(&c.wait.Request, blocked, schema.ContactForfeit) != nil {
			return fmt.Errorf("I4: queue number %d could be granted its part", c.wait.QueueNumber)
		}
		m.block(&c.wait.Request, blocked)
	}
	return m.checkDivisions()
}

func liesWithin(h *schema.Hold, parent *schema.Hold) bool {
	for _, name := range h.Locks {
		stock := parent.SlotsIn(name)
		foreign := func(number uint32) bool { _, found := slices.BinarySearch(stock, number); return !found }
		if len(stock) > 0 && slices.ContainsFunc(h.SlotsIn(name), foreign) {
			return false
		}
	}
	return true
}

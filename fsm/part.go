package fsm

import (
	"cmp"
	"fmt"
	"slices"
)

// divides reports whether the request is for a part of another hold.
func (a *Acquire) divides() bool { return a.parent() != 0 && (a.Terms.Take > 0 || len(a.Amounts) > 0) }

// resolvePart is resolveTake for a part. Without a count, a part consists of whole locks.
func (m *Machine) resolvePart(a *Acquire, parent *Hold) {
	pooled := func(name string) bool { return m.pools.Count(name) != 0 || len(parent.slotsIn(name)) > 0 }
	if len(a.Amounts) == 0 && slices.ContainsFunc(a.Locks, pooled) {
		a.Mode = Slots
	}
}

func (h *Hold) slotsIn(name string) []uint32 { return h.SlotsOf(slices.Index(h.Locks, name)) }

// stock returns the slots of one lock that a request's parent can give out. A parent without numbers
// has the whole pool.
func (m *Machine) stock(a *Acquire, name string) []uint32 {
	numbers := m.Hold(a.parent()).slotsIn(name)
	if len(numbers) > 0 {
		return numbers
	}
	for n := range min(m.demand(a, name).count, MaxTake) {
		numbers = append(numbers, n)
	}
	return numbers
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
		take, has := int(a.ShareOf(name).Take), len(m.stock(a, name))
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

// rivals returns the parts of one lock that a new part under parent must not overlap. These are all
// parts of the same outermost hold, except those that it would be cut from.
func (m *Machine) rivals(parent *Hold, name string) (list []*Hold) {
	above := m.lineage(parent)
	family := slices.Clone(m.guests[above[len(above)-1].Fence])
	for i := 0; i < len(family); i++ {
		h := family[i].hold
		family = append(family, m.guests[h.Fence]...)
		if h.Detail.Part && slices.Contains(h.Locks, name) && !slices.Contains(above, h) {
			list = append(list, h)
		}
	}
	return list
}

// freePart reports whether a request can have its part of one lock now, and with which slots.
func (m *Machine) freePart(a *Acquire, name string) (numbers []uint32, ok bool) {
	taken, take := make(map[uint32]bool), int(a.ShareOf(name).Take)
	for _, h := range m.rivals(m.Hold(a.parent()), name) {
		if take == 0 || len(h.slotsIn(name)) == 0 {
			return nil, false
		}
		for _, n := range h.slotsIn(name) {
			taken[n] = true
		}
	}
	if take == 0 { // all that the parent has
		return m.stock(a, name), true
	}
	for _, n := range m.stock(a, name) {
		if !taken[n] && len(numbers) < take {
			numbers = append(numbers, n)
		}
	}
	return numbers, len(numbers) == take
}

// readyPart returns the locks that a waiter can be granted now. Call it in the order of ranks, with the
// same map: a waiter that gets nothing blocks its queues.
func (m *Machine) readyPart(w *Wait, blocked map[partQueue]bool) []string {
	if m.PassedOver(w) {
		return nil
	}
	a := &w.Request
	locks := a.choose(func(i int) bool {
		if blocked[partQueue{a.parent(), a.Locks[i]}] {
			return false
		}
		_, ok := m.freePart(a, a.Locks[i])
		return ok
	})
	if locks == nil {
		for _, name := range a.Locks {
			blocked[partQueue{a.parent(), name}] = true
		}
	}
	return locks
}

func (m *Machine) grantPart(ask Ask, a Acquire, locks []string, w *Wait) *Hold {
	parent := m.Hold(a.parent())
	d := Detail{Reason: parent.Details().Reason}
	amounts := make([]Amount, len(locks))
	for i, name := range locks {
		numbers, _ := m.freePart(&a, name)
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

// acquirePart answers a new request for a part.
func (m *Machine) acquirePart(ask Ask, a Acquire) Result {
	if reason := m.unfitPart(&a); reason != "" {
		return refused(reason)
	}
	w := &Wait{Ticket: m.ticket + 1, Ask: ask, Since: m.now, Missed: m.clock.missed, Request: a, Asked: m.ago(0)}
	blocked, place := make(map[partQueue]bool), 1
	if all := m.parts[partQueue{parent: a.parent()}]; all != nil {
		place += all.ahead(w.rank())
	}
	var queues []partQueue
	for _, name := range m.Hold(a.parent()).Locks {
		queues = append(queues, partQueue{a.parent(), name})
	}
	for c := range m.partWaiters(queues, blocked) {
		if w.rank().before(c.wait.rank()) {
			break
		}
		m.readyPart(c.wait, blocked)
	}
	locks, owner := m.readyPart(w, blocked), m.Hold(a.parent()).Owner
	switch {
	case locks != nil:
		return m.grantPart(ask, a, locks, nil).granted(owner, nil)
	case !a.Block:
		return Result{Code: Busy, Owner: owner}
	}
	m.ticket++
	m.addWait(w)
	m.events = append(m.events, m.waitEvent(EventQueued, w))
	return Result{Code: Queued, Ticket: w.Ticket, Place: place, Owner: owner}
}

// rejoinPart is rejoin for a part.
func (m *Machine) rejoinPart(ask Ask, a Acquire, c *claim) Result {
	m.renewWait(ask, a, c)
	m.partsDirty = true
	return Result{Code: Queued, Ticket: c.wait.Ticket, Owner: m.Hold(a.parent()).Owner}
}

// grantParts grants the waiters for parts, and ends those whose parent admits no more guests. Neither
// changes what other waiters can get, so it runs once, after grantWaiters.
func (m *Machine) grantParts() {
	if !m.partsDirty || len(m.parts) == 0 {
		return
	}
	blocked := make(map[partQueue]bool)
	for c := range m.partWaiters(m.partQueues(), blocked) {
		w := c.wait
		if parent := m.Hold(w.Request.parent()); parent == nil || parent.Ending != nil || parent.hasSuspension() {
			m.endWait(c, EventWithdrawn, CauseUnreserved)
			continue
		}
		locks := m.readyPart(w, blocked)
		if locks != nil {
			m.remove(c)
			h := m.grantPart(w.Ask, w.Request, locks, w)
			m.updateAnswer(w.Ask, h.granted(h.Owner, nil))
		}
	}
	m.grantWaiters() // grants nothing here, but empties m.dirty
	m.partsDirty = false
}

func (m *Machine) checkDivision() error {
	for _, c := range m.holds.claims {
		if c.hold.Details().Part && !m.standsApart(c.hold) {
			return fmt.Errorf("I30: the part %d overlaps another one, or has slots that its parent lacks", c.hold.Fence)
		}
	}
	blocked := make(map[partQueue]bool)
	for c := range m.partWaiters(m.partQueues(), nil) {
		a := &c.wait.Request
		if parent := m.Hold(a.parent()); parent == nil || parent.Ending != nil || !a.divides() || !subset(a.Locks, parent.Locks) {
			return fmt.Errorf("I30: ticket %d waits for a part of no hold", c.wait.Ticket)
		}
		locks := m.readyPart(c.wait, blocked)
		if locks != nil {
			return fmt.Errorf("I4: ticket %d could be granted its part", c.wait.Ticket)
		}
	}
	return nil
}

// standsApart reports whether a part lies within its parent, and overlaps no earlier rival.
func (m *Machine) standsApart(h *Hold) bool {
	parent := m.Hold(h.Under())
	for _, name := range h.Locks {
		own, stock := h.slotsIn(name), parent.slotsIn(name)
		overlaps := func(rival *Hold) bool {
			other := rival.slotsIn(name)
			return rival.Fence < h.Fence && (len(own) == 0 || len(other) == 0 || slices.ContainsFunc(own, func(n uint32) bool { return slices.Contains(other, n) }))
		}
		if len(stock) > 0 && !subset(own, stock) || slices.ContainsFunc(m.rivals(parent, name), overlaps) {
			return false
		}
	}
	return true
}

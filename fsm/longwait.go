package fsm

import (
	"cmp"

	"github.com/lockerd/lockerd/fsm/schema"
)

// LongestCountedWait returns the waiter with the longest wait that counts for the health checks, and that time. The
// waiter is nil if there is none. now is the replicated time.
//
// An [schema.Acquire.Standby] whose job is known to be well under one of its locks does not count, because that wait is intended.
// A wait for slots counts from the moment at which the waiter last moved up. So a long queue that moves is healthy.
func (m *View) LongestCountedWait(now schema.Millis) (waiter *schema.Wait, longest schema.Millis) {
	now = max(now, m.now)
	isIntended := schema.IntendedWaits(func(s schema.Service) bool { return m.isServed(s, now) })
	for group := range m.byTicket.each {
		s := group.first()
		for s != nil && isIntended(s.claim.wait) {
			s = group.after(schema.Rank{Ticket: s.claim.wait.Ticket})
		}
		if s == nil {
			continue
		}
		w, counted := s.claim.wait, m.countedWait(s.claim, now)
		if waiter == nil || cmp.Or(cmp.Compare(counted, longest), cmp.Compare(waiter.Ticket, w.Ticket)) > 0 {
			waiter, longest = w, counted
		}
	}
	return waiter, longest
}

// OldestCountedWait returns the waiter of [View.LongestCountedWait].
func (m *View) OldestCountedWait(now schema.Millis) *schema.Wait {
	w, _ := m.LongestCountedWait(now)
	return w
}

// countedWait returns how long a waiter has not moved up.
func (m *View) countedWait(c *claim, now schema.Millis) schema.Millis {
	w := c.wait
	whole := m.clock.Between(w.Since, now)
	if c.backlog == nil {
		return whole
	}
	counted, blocked := min(whole, m.clock.Between(c.backlog.movedUp, now)), schema.Millis(0)
	if w.Admitted != 0 {
		counted = min(counted, max(m.steadyTime(now), w.Admitted)-w.Admitted)
	}
	needsAll := w.Request.Choice == schema.All && w.Request.Parent() == 0
	for i := range c.seats() {
		s := &c.seats()[i]
		counted = min(counted, m.clock.Between(m.movedUp(s), now))
		if l := s.lock; needsAll && !l.admits(m.demand(&w.Request, l.name)) {
			blocked = max(blocked, m.clock.Between(l.holders.tail.claim.hold.Began.Table, now))
		}
	}
	return min(whole, max(counted, blocked)) // a pool that moves is no help while another lock stands still
}

// movedUp returns the time of the latest grant to a present holder that had asked before the waiter, or else Wait.Since.
// Other users pass a seat that is set aside, so only the holds of its own user count for it.
func (m *View) movedUp(s *seat) schema.Millis {
	w := s.claim.wait
	for holder := s.lock.holders.tail; holder != nil && holder.claim.hold.Began.Table > w.Since; holder = holder.prev {
		h := holder.claim.hold
		isEarlier := m.clock.Between(w.Since, h.Began.Table) <= h.Waited+schema.MinGap // the two clocks can differ by so much
		isSameQueue := h.Under() == w.Request.Parent() && (!s.isAside() || h.UserName() == w.Request.UserName())
		if isEarlier && isSameQueue {
			return h.Began.Table
		}
	}
	return w.Since
}

// isServed reports whether a holder of the service's lock does that job, and is known to be well.
func (m *View) isServed(s schema.Service, now schema.Millis) bool {
	for holder := m.locks.get(s.Lock).holders.head; holder != nil; holder = holder.next {
		if s.IsServedBy(holder.claim.hold, m.records, now) {
			return true
		}
	}
	return false
}

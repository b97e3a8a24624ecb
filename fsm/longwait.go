package fsm

import (
	"cmp"
	"slices"
)

// LongestCountedWait returns the waiter with the longest wait that counts for the health checks, and that time. The
// waiter is nil if there is none. now is the replicated time.
//
// An [Acquire.Standby] whose job is known to be well under one of its locks does not count, because that wait is intended.
// A wait for slots counts from the moment at which the waiter last moved up. So a long queue that moves is healthy.
func (m *Machine) LongestCountedWait(now Millis) (waiter *Wait, longest Millis) {
	now = max(now, m.now)
	isIntended := intendedWaits(func(s service) bool { return m.isServed(s, now) })
	for group := range m.byTicket.each {
		s := group.first()
		for s != nil && isIntended(s.claim.wait) {
			s = group.after(rank{ticket: s.claim.wait.Ticket})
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

// OldestCountedWait returns the waiter of [Machine.LongestCountedWait].
func (m *Machine) OldestCountedWait(now Millis) *Wait {
	w, _ := m.LongestCountedWait(now)
	return w
}

// countedWait returns how long a waiter has not moved up.
func (m *Machine) countedWait(c *claim, now Millis) Millis {
	w := c.wait
	whole := m.clock.Between(w.Since, now)
	if c.backlog == nil {
		return whole
	}
	counted, blocked := min(whole, m.clock.Between(c.backlog.movedUp, now)), Millis(0)
	if w.Admitted != 0 {
		counted = min(counted, max(m.steadyTime(now), w.Admitted)-w.Admitted)
	}
	needsAll := w.Request.Choice == All && w.Request.parent() == 0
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
func (m *Machine) movedUp(s *seat) Millis {
	w := s.claim.wait
	for holder := s.lock.holders.tail; holder != nil && holder.claim.hold.Began.Table > w.Since; holder = holder.prev {
		h := holder.claim.hold
		isEarlier := m.clock.Between(w.Since, h.Began.Table) <= h.Waited+minGap // the two clocks can differ by so much
		isSameQueue := h.Under() == w.Request.parent() && (!s.isAside() || h.UserName() == w.Request.UserName())
		if isEarlier && isSameQueue {
			return h.Began.Table
		}
	}
	return w.Since
}

// CountedWaits returns Waits without the standbys that [Machine.LongestCountedWait] leaves out.
func (t Table) CountedWaits() []*Wait {
	holders := make(map[string][]*Hold) // of the locks that have standbys
	for _, w := range t.Waits {
		if w.Request.Standby {
			for _, lock := range w.Request.Locks {
				holders[lock] = nil
			}
		}
	}
	for _, h := range t.Holds {
		for _, lock := range h.Locks {
			if list, hasStandby := holders[lock]; hasStandby {
				holders[lock] = append(list, h)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(t.Waits), intendedWaits(func(s service) bool {
		return slices.ContainsFunc(holders[s.lock], func(h *Hold) bool { return s.isServedBy(h, t.Hosts, t.Now) })
	}))
}

// intendedWaits returns a function that reports whether a waiter is a standby of a service that is served.
func intendedWaits(isServed func(service) bool) func(*Wait) bool {
	served := make(map[service]bool) // all replicas of a service have the same answer, and a pool may have many holders
	return func(w *Wait) bool {
		return w.Request.Standby && slices.ContainsFunc(w.Request.Locks, func(lock string) bool {
			wanted := serviceOf(&w.Request, lock)
			if _, known := served[wanted]; !known {
				served[wanted] = isServed(wanted)
			}
			return served[wanted]
		})
	}
}

// A service is the job for which a standby waits under one lock.
type service struct {
	lock, name string
	program    string // counts only if the user has given no name
	named      bool
}

func serviceOf(a *Acquire, lock string) service {
	if a.Call.Name != "" && !a.ImpliedName {
		return service{lock: lock, name: a.Call.Name, named: true}
	}
	return service{lock: lock, name: a.Call.Name, program: a.Command}
}

func (s service) isJobOf(h *Hold) bool {
	return h.Call.Name == s.name && (s.named || h.Command == s.program)
}

func (s service) isServedBy(h *Hold, hosts Hosts, now Millis) bool {
	return s.isJobOf(h) && h.Standing(hosts, now).Well()
}

// isServed reports whether a holder of the service's lock does that job, and is known to be well.
func (m *Machine) isServed(s service, now Millis) bool {
	for holder := m.locks.get(s.lock).holders.head; holder != nil; holder = holder.next {
		if s.isServedBy(holder.claim.hold, m.records, now) {
			return true
		}
	}
	return false
}

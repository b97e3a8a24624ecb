package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// maxPassed is how many waiters of one queue a request can pass. It bounds the work of a command.
const maxPassed = 256

// mayPass reports whether the pool l has room for a request of this rank, beside all holders and all
// waiters ahead of it. These waiters then find their slots free whenever their other locks are.
func (m *Machine) mayPass(l *lock, a *schema.Acquire, place schema.Rank) bool {
	if m.format < schema.FormatAmounts || l.pool == nil {
		return false
	}
	d := m.demand(a, l.name)
	if m.StandsBy(a, l.name) {
		d.take = 0
	}
	if d.mode != schema.Slots || !l.admits(d) {
		return false
	}
	used, smallest, passed := l.pool.used, l.pool.smallest(), 0
	for s := l.queue.first(); s != nil && s.claim.wait.Rank().Before(place); s = l.queue.after(s) {
		ahead := s.share()
		if m.isStandby(s) {
			ahead.Take = 0
		}
		used, smallest, passed = used+ahead.Take, smaller(smallest, ahead.Count), passed+1
		if ahead.Mode != schema.Slots || !d.fitsBeside(used, smallest, &l.pool.taken) || passed > maxPassed {
			return false
		}
	}
	return true
}

// findPasser makes grantWaiters try the first waiter behind the head of l's queue that can be granted.
func (m *Machine) findPasser(l *lock) {
	if m.format < schema.FormatAmounts || l.pool == nil {
		return
	}
	ends := make(map[*lock]*seat) // so that each queue is summed up only once
	passes := func(s *seat) bool {
		end, known := ends[s.lock]
		if !known {
			end = m.firstWithoutRoom(s.lock)
			ends[s.lock] = end
		}
		return end == nil || byRank(s.claim, end.claim) < 0
	}
	for s := l.queue.after(l.queue.first()); s != nil && passes(s); s = l.queue.after(s) {
		if m.readyIf(s.claim, passes) != nil {
			m.dirty.push(candidate{rank: s.claim.wait.Rank(), lock: l, passes: true})
			return
		}
	}
}

// firstWithoutRoom returns the first seat of a queue for which mayPass is false, or nil. It is false for
// all later seats too.
func (m *Machine) firstWithoutRoom(l *lock) *seat {
	s := l.queue.first()
	if l.pool == nil || !l.admits(m.idleDemand(s)) {
		return s
	}
	used, smallest := l.pool.used, l.pool.smallest()
	for passed := 0; s != nil && passed <= maxPassed; s, passed = l.queue.after(s), passed+1 {
		d := m.idleDemand(s)
		if d.mode != schema.Slots || !d.fitsBeside(used, smallest, &l.pool.taken) {
			break
		}
		used, smallest = used+d.take, smaller(smallest, d.count)
	}
	return s
}

// mayBePassing reports whether a waiter's seat could be granted while an earlier waiter stays in the queue.
// That takes a waiter for several locks: any other one is granted as soon as it has room.
func (m *View) mayBePassing(s *seat) bool {
	return m.format >= schema.FormatAmounts && !s.isAside() && s.share().Mode == schema.Slots && s.lock.pool.joint > 0
}

// onlyQueued reports whether the result of blocker is a waiter.
func (m *Machine) onlyQueued(names []string) bool {
	for _, name := range names {
		if l := m.locks.get(name); l != nil && l.first() != nil {
			return l.holders.head == nil
		}
	}
	return false
}

// grantPassers applies the queue rule of FormatAmounts to the waiters of an earlier format.
func (m *Machine) grantPassers() {
	for _, c := range m.waits.claims {
		m.markAllDirty(c)
	}
	m.grantWaiters()
}

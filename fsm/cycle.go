package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// maxSurvey is like maxSearch, for the search of the whole table.
const maxSurvey = 8 * maxSearch

// waiterOf returns the waiter that has been told of the deadlock.
func waiterOf(c *schema.Cycle) schema.QueueNumber { return c.Links[0].QueueNumber }

func byWaiter(a, b *schema.Cycle) int { return cmp.Compare(waiterOf(a), waiterOf(b)) }

// Deadlocks returns the known deadlocks whose holds and waiters are all still in the table.
func (m *View) Deadlocks() []*schema.Cycle {
	ended := func(l schema.Link) bool {
		return m.waits.byKey.get(uint64(l.QueueNumber)) == nil || l.Outer != 0 && m.Hold(l.Outer) == nil
	}
	return slices.DeleteFunc(m.finder().sortedCycles(), func(c *schema.Cycle) bool { return slices.ContainsFunc(c.Links, ended) })
}

// Warned reports whether a waiter has been told that it is part of a deadlock.
func (m *View) Warned(t schema.QueueNumber) bool { return m.deadlocks.cycles[t] != nil }

// DeadlocksChanged reports whether a [schema.FindDeadlocks] would change the table.
func (m *View) DeadlocksChanged() bool {
	same := func(a, b *schema.Cycle) bool { return slices.Equal(a.Links, b.Links) }
	return m.format >= schema.FormatQueues && !slices.EqualFunc(m.finder().survey(), m.finder().sortedCycles(), same)
}

func (dl finder) sortedCycles() (list []*schema.Cycle) {
	for _, c := range dl.cycles {
		list = append(list, c)
	}
	slices.SortFunc(list, byWaiter)
	return list
}

// noteCycle remembers a deadlock of which a waiter learns from its result.
func (dl finder) noteCycle(c schema.Cycle) {
	if c.Links != nil && dl.table.format >= schema.FormatQueues {
		dl.cycles[waiterOf(&c)] = new(c)
	}
}

func (m *Machine) findDeadlocks() schema.Result {
	found := make(map[schema.QueueNumber]*schema.Cycle)
	for _, c := range m.untangleAll(m.finder().survey()) {
		if found[waiterOf(c)] = c; !m.Warned(waiterOf(c)) {
			e := m.waitEvent(schema.EventDeadlock, m.waits.byKey.get(uint64(waiterOf(c))).wait)
			e.Cycle = c
			m.events = append(m.events, e)
		}
	}
	m.deadlocks.cycles = found
	return schema.Result{}
}

// survey returns one cycle of each deadlock, sorted by byWaiter. Cycles that share a claim are one deadlock.
func (dl finder) survey() (list []*schema.Cycle) {
	if len(dl.cycles) == 0 && !dl.nesting.mayHaveCycle() && !dl.hasNestedParts() {
		return nil
	}
	steps, complete := dl.explore(dl.suspects(), maxSurvey)
	for _, knot := range knots(steps) {
		nested := slices.DeleteFunc(knot, func(s *step) bool {
			return s.kind != stepClaim || s.claim.wait == nil || len(s.claim.wait.Request.Inside) == 0
		})
		told := slices.MaxFunc(nested, func(a, b *step) int { return dl.byNeedToKnow(a.claim.wait, b.claim.wait) })
		list = append(list, new(told.cycle()))
	}
	if !complete { // the search for a single request may have got further
		list = append(list, dl.table.Deadlocks()...)
	}
	slices.SortStableFunc(list, byWaiter)
	return slices.CompactFunc(list, func(a, b *schema.Cycle) bool { return byWaiter(a, b) == 0 })
}

// byNeedToKnow orders the nested waiters of a deadlock. Only the last one is told, because a client
// may give up then, and one is enough to end a cycle.
func (dl finder) byNeedToKnow(a, b *schema.Wait) int {
	weight := func(w *schema.Wait) byte {
		return wire.FlagIf(dl.table.Warned(w.QueueNumber), 2) | wire.FlagIf(w.Request.NoDeadlock, 1)
	}
	return cmp.Or(cmp.Compare(weight(a), weight(b)), cmp.Compare(a.QueueNumber, b.QueueNumber))
}

// suspects returns the waiters inside holds whose locks have waiters, sorted by queue number. Every cycle
// has such a waiter.
func (dl finder) suspects() (list []*claim) {
	wanted := func(s seat) bool { return s.lock.waiting() > 0 }
	for outer, waiters := range dl.inner {
		if c := dl.table.holds.byKey.get(uint64(outer.Fence)); c != nil && (slices.ContainsFunc(c.seats(), wanted) || dl.mayBlockParts(c.hold)) {
			list = append(list, waiters...)
		}
	}
	slices.SortFunc(list, byAge)
	return slices.Compact(list)
}

// knots returns the strongly connected components of the stuck steps that have a cycle, and sets
// step.knot. It uses Kosaraju's algorithm.
func knots(steps []*step) (list [][]*step) {
	var finished []*step
	var visit func(*step)
	visit = func(s *step) {
		if s.isStuck() && !s.visited {
			s.visited = true
			for _, dep := range s.on {
				visit(dep)
			}
			finished = append(finished, s)
		}
	}
	for _, s := range steps {
		visit(s)
	}
	for _, first := range slices.Backward(finished) {
		if first.knot != nil {
			continue
		}
		first.knot = first
		knot := []*step{first}
		for i := 0; i < len(knot); i++ {
			for _, user := range knot[i].users {
				if user.isStuck() && user.knot == nil {
					user.knot, knot = first, append(knot, user)
				}
			}
		}
		if len(knot) > 1 {
			list = append(list, knot)
		}
	}
	return list
}

func (m *Machine) checkCycles() error {
	for _, c := range m.finder().sortedCycles() {
		for i, l := range c.Links {
			w := m.waits.byKey.get(uint64(l.QueueNumber))
			neverIssued := l.QueueNumber > m.queueNumber || l.Outer > m.fence
			ownWaiterGone := w == nil && i == 0
			unknownLock := w != nil && l.Lock >= len(w.seats())
			if neverIssued || ownWaiterGone || unknownLock {
				return fmt.Errorf("I8: the deadlock of queue number %d names a claim or a lock that does not exist", waiterOf(c))
			}
		}
	}
	return nil
}

// readKnownCycles reads the deadlocks of a snapshot, after its waiters.
func readKnownCycles(r *wire.Reader, m *Machine) {
	last := schema.QueueNumber(0)
	for range r.Count(len(m.waits.claims), 6, "deadlocks") {
		c := schema.ReadCycle(r)
		if len(c.Links) == 0 || waiterOf(c) <= last {
			r.Object("a deadlock is empty or out of order")
			continue
		}
		last, m.deadlocks.cycles[waiterOf(c)] = waiterOf(c), c
	}
}

package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// A waiter has an extra turn if it is in line although its user has no room in a portion. Such a turn must cause no
// deadlock. So a round gives none that closes a cycle, and a cycle that closes later takes back the turns that block it.

// maxUntangled bounds the work of a FindDeadlocks. It only reports further deadlocks.
const maxUntangled = 64

// giveExtraTurn admits a deferred waiter of l, unless that puts it into a cycle.
func (m *Machine) giveExtraTurn(l *lock, c *claim) {
	deferred := c.wait
	m.admit(c)
	if m.deadlocks.nesting.isTangled(l) && m.finder().cycleOf(c).Text != "" {
		m.restoreRanks(deferred)
	}
}

// untangle takes back the extra turns that block a waiter, if cycle is not the zero Cycle. It returns the cycle that is
// left, and the argument with which restoreRanks undoes the change. The caller must call grantWaiters.
func (m *Machine) untangle(c *claim, cycle schema.Cycle) (left schema.Cycle, former []*schema.Wait) {
	if cycle.Text == "" || m.format < formatRounds || len(m.pools) == 0 {
		return cycle, nil
	}
	for _, other := range slices.Backward(m.stuckAhead(c)) {
		admitted := other.wait
		if admitted.Admitted == 0 || !m.mayDefer(admitted) {
			continue
		}
		m.deferWaiter(other)
		if m.hasRoomInPortion(&admitted.Request) {
			m.rerank(other, admitted)
			continue
		}
		m.markMoved([]*claim{other})
		former = append(former, admitted)
	}
	if former == nil {
		return cycle, nil
	}
	return m.finder().cycleOf(c), former
}

// untangleAll is untangle for the result of a survey. It returns the cycles that are left.
func (m *Machine) untangleAll(cycles []*schema.Cycle) []*schema.Cycle {
	moved := 0
	for _, cycle := range cycles[:min(len(cycles), maxUntangled)] {
		_, former := m.untangle(m.waits.byKey.get(uint64(waiterOf(cycle))), *cycle)
		moved += len(former)
	}
	if moved == 0 {
		return cycles
	}
	m.grantWaiters()
	return m.finder().survey()
}

// stuckAhead returns the waiters that block c for ever, directly or not, by rank. It leaves out those inside a hold that
// blocks c, because a later place would not help them.
func (m *Machine) stuckAhead(c *claim) (waiters []*claim) {
	steps, _ := m.finder().explore([]*claim{c}, maxSearch)
	reached := []*step{steps[0]}
	steps[0].visited = true
	for i := 0; i < len(reached) && steps[0].isStuck(); i++ {
		for _, dep := range reached[i].on {
			if dep.isStuck() && !dep.visited {
				dep.visited, reached = true, append(reached, dep)
			}
		}
	}
	isBlockingHold := func(s *step) bool { return s.visited && s.kind == stepClaim }
	for _, s := range reached[1:] {
		if s.kind == stepClaim && s.claim.wait != nil && !slices.ContainsFunc(s.users, isBlockingHold) {
			waiters = append(waiters, s.claim)
		}
	}
	slices.SortFunc(waiters, byRank)
	return waiters
}

// restoreRanks gives waiters their former ranks again. The caller must call grantWaiters.
func (m *Machine) restoreRanks(former ...*schema.Wait) {
	for _, w := range former {
		c := m.waits.byKey.get(uint64(w.Ticket))
		m.rerank(c, w)
		m.markMoved([]*claim{c})
	}
}

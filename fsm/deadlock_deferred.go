package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// The order of deferred waiters is not final: a waiter that joins the line passes those that stay deferred. So the search for a
// deadlock judges a deferred waiter at the best place that it can reach. Its present place counts only if its fair pools are at
// rest, which means that none of their holds can end, and no waiter in their queues can be granted. Then no portion gets room.

// bestPlace returns the first seat of the queue that a waiter may pass when it joins the line, or else its own seat.
func (dl finder) bestPlace(s *seat) *seat {
	if dl.table.format < formatNestedPools || !s.claim.wait.Deferred || s.isAside() {
		return s
	}
	q := &s.lock.queue
	place := q.tree.after(schema.Rank{Since: beforeDeferred})
	if place != nil && place.isHeldBack() {
		place = q.after(place)
	}
	for n := 0; place != nil && byRank(place.claim, s.claim) < 0; place, n = q.after(place), n+1 {
		if n == maxPassed || !dl.joinsLineFirst(&place.claim.wait.Request, &s.claim.wait.Request) {
			return place
		}
	}
	return s
}

// joinsLineFirst reports whether each portion that could admit the later of two deferred requests would admit the earlier one first.
func (dl finder) joinsLineFirst(earlier, later *schema.Acquire) bool {
	if earlier.UserName() != later.UserName() || isFiller(earlier) != isFiller(later) {
		return false
	}
	open := dl.table.OpenLocks(earlier)
	return !slices.ContainsFunc(later.Locks, func(name string) bool { return dl.table.pools.IsFair(name) && !slices.Contains(open, name) })
}

// addDeferredSteps adds the dependencies of a stepDeferred, and returns their number.
func (dl finder) addDeferredSteps(s *seat, add func(stepKey) bool) (n int) {
	add(stepKey{kind: stepPlace, seat: s})
	for _, other := range s.claim.seats() {
		if l := other.lock; l.portions != nil {
			n += addRestStep(l.holders.head, add) + addRestStep(l.queue.first(), add)
		}
	}
	return n + 1
}

// addRestSteps adds the dependencies of a stepRest, and returns their number. These steps form a chain, so that a long
// queue does not use up the search before it has found a short cycle.
func addRestSteps(s *seat, add func(stepKey) bool) (n int) {
	if s.claim.hold == nil {
		add(stepKey{claim: s.claim})
		return 1 + addRestStep(s.lock.queue.after(s), add)
	}
	if s.claim.hold.Under() == 0 {
		add(stepKey{claim: s.claim})
		n++
	}
	return n + addRestStep(s.next, add)
}

// addRestStep adds the stepRest of a seat that is not nil. It returns the number of steps that it has added.
func addRestStep(s *seat, add func(stepKey) bool) int {
	if s == nil {
		return 0
	}
	add(stepKey{kind: stepRest, seat: s})
	return 1
}

// dropRestSteps follows markFree. A stepRest is only a condition: its claims block no waiter, so no cycle leads through it.
func dropRestSteps(steps []*step) {
	for _, s := range steps {
		if s.kind == stepRest {
			s.expanded = false
		}
	}
}

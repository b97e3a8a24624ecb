package fsm

// This file adds the waiters for parts to the search for deadlocks. Such a waiter depends only on the parts that
// have its locks. The waiters ahead of it do not count, so the search may miss a deadlock, but reports no false one.

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// addDivisionStep adds the step of the parts that keep a waiter for a part from the lock of its seat.
func (dl finder) addDivisionStep(s *seat, add func(stepKey) bool) {
	a, name := &s.claim.wait.Request, s.lock.name
	key := stepKey{kind: stepHolders, lock: s.lock, divided: dl.table.divisionKey(a.Parent(), name).divided}
	take := a.ShareOf(name).Take
	_, size := dl.table.stock(a, name)
	if take > 0 {
		key.demand = demand{mode: schema.Slots, stored: true, take: take, count: uint32(size)}
	}
	if int(take) <= size && key.divided != 0 { // otherwise it waits for a higher count
		add(key)
	}
}

// rivalParts adds the dependencies of a step of addDivisionStep.
func (dl finder) rivalParts(key stepKey, add func(stepKey) bool) {
	name, more := key.lock.name, true
	hasWholePool := len(dl.table.Hold(key.divided).SlotsIn(name)) == 0
	isAboveCount := func(number uint32) bool { return hasWholePool && key.demand.take > 0 && number >= key.demand.count }
	for s := key.lock.holders.head; s != nil && more; s = s.next {
		h := s.claim.hold
		if isPart(h) && dl.table.divisionKey(h.Under(), name).divided == key.divided && !slices.ContainsFunc(h.SlotsIn(name), isAboveCount) {
			more = add(stepKey{claim: s.claim})
		}
	}
}

// mayBlockParts reports whether a hold is a part, and the search could reach it from a waiter for a part.
func (dl finder) mayBlockParts(h *schema.Hold) bool {
	return dl.table.format >= formatImpliedParts && isPart(h) && len(dl.table.parts) > 0
}

// hasNestedParts reports whether a request waits inside a part, while parts have waiters. The graph of nesting lacks the
// cycles that consist only of parts.
func (dl finder) hasNestedParts() bool {
	return dl.table.format >= formatImpliedParts && len(dl.table.parts) > 0 && len(dl.nesting.inParts) > 0
}

package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// The queries of this file explain the wait of one request.

// Waiter returns the waiter with a queue number, or nil.
func (m *View) Waiter(t schema.QueueNumber) *schema.Wait {
	if c := m.waits.byKey.get(uint64(t)); c != nil {
		return c.wait
	}
	return nil
}

// DrainOf returns the drain that holds back a request, or nil.
func (m *View) DrainOf(a *schema.Acquire) *schema.Paused {
	if !m.heldBackByDrain(a) {
		return nil
	}
	return &m.pauses[m.sites.Covering(m.pauses, nil, a.Process.Origin())[0]]
}

// PauseOf returns a pause of locks without which a request cannot be granted, or nil.
func (m *View) PauseOf(a *schema.Acquire) *schema.Paused {
	pauses := m.pauses
	if len(pauses) == 0 || a.Parent() != 0 && !m.isImpliedPart(a) { // no pause stops a guest
		return nil
	}
	if m.drainsAll() && !m.heldBackByPause(a) { // the pause of all locks spares a step
		pauses = pauses[1:]
	}
	name := NeededLock(a, func(name string) bool { return pauses.Covering([]string{name}, "") != nil })
	if name == "" {
		return nil
	}
	return &pauses[pauses.Covering([]string{name}, "")[0]]
}

// NeededLock returns the first of a request's locks that is closed, if the others are too few for a grant. Otherwise it returns "".
func NeededLock(a *schema.Acquire, isClosed func(name string) bool) string {
	first := slices.IndexFunc(a.Locks, isClosed)
	if first < 0 || len(slices.DeleteFunc(slices.Clone(a.Locks), isClosed)) >= requestNames(a) {
		return ""
	}
	return a.Locks[first]
}

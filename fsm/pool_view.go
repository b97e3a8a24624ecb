package fsm

import (
	"iter"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// The queries of this file explain a wait in a pool. They fill no cache, because several readers may run at once.

// HeldByCap returns the pool whose cap keeps a waiter from a lock, or "". That is the lock itself, or
// else another one that the waiter needs. If the waiter would fit without the room that the cap keeps for its user's first
// waiter, keptFor is that first waiter.
func (m *View) HeldByCap(w *schema.Wait, name string) (pool string, keptFor *schema.Wait) {
	a := &w.Request
	if len(m.caps) == 0 || a.Parent() != 0 {
		return "", nil
	}
	pools := []string{name}
	if a.Choice == schema.All {
		pools = append(pools, a.Locks...)
	}
	for _, pool := range pools {
		l, limit, take := m.locks.get(pool), m.caps.PerUser(pool), a.ShareOf(pool).Take
		if l == nil || l.pool == nil || limit == 0 || take == 0 {
			continue
		}
		used := l.pool.byUser
		if used == nil {
			used = m.SlotsByUser(pool)
		}
		switch wanted := used[a.UserName()] + take; {
		case wanted > limit:
			return pool, nil
		case wanted+m.keptFrom(l, w) > limit:
			return pool, m.firstWaiter(l, a.UserName()).claim.wait
		}
	}
	return "", nil
}

// FirstsAtCap returns the waiters for which the cap of a pool keeps room, in queue order. Each user has at most one.
func (m *View) FirstsAtCap(name string) (firsts []*schema.Wait) {
	l := m.locks.get(name)
	if l == nil || l.userLines == nil {
		return nil
	}
	for user := range l.userLines.of {
		if s := m.firstWaiter(l, user); s != nil {
			firsts = append(firsts, s.claim.wait)
		}
	}
	slices.SortFunc(firsts, schema.WaitsByRank)
	return firsts
}

// WaitersUnderCap returns how many waiters of a user compete for the user's cap in a pool.
func (m *View) WaitersUnderCap(name, user string) int {
	l := m.locks.get(name)
	if l == nil || l.userLines == nil || l.userLines.of[user] == nil {
		return 0
	}
	return l.userLines.of[user].n
}

// Front yields the first waiters that stand in the way of later ones. It skips those that are passed over, at a cap or
// short of stopped slots, however many they are. It ends at the waiter that no request can pass.
func (m *View) Front(name string) iter.Seq[*schema.Wait] {
	return func(yield func(*schema.Wait) bool) {
		l := m.locks.get(name)
		if l == nil {
			return
		}
		for s, n := l.queue.first(), 0; s != nil && n <= maxPassed; s, n = l.queue.after(s), n+1 {
			more := yield(s.claim.wait)
			if !more {
				return
			}
		}
	}
}

// DeferredAsFiller reports whether a fair pool defers a waiter because it is a filler, and other jobs wait.
func (m *View) DeferredAsFiller(w *schema.Wait, name string) bool {
	l := m.locks.get(name)
	return m.format >= formatRounds && w.Deferred && isFiller(&w.Request) && l != nil && l.portions != nil && l.portions.waiting > 0
}

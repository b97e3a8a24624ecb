package view

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// Pools describes the pools of a table, sorted by name.
func Pools(t fsm.Table) []api.Pool {
	pools := heldPools(t)
	for _, stored := range t.Pools {
		pools[stored.Lock] = api.Pool{Used: pools[stored.Lock].Used, Count: stored.Count, Stored: true, PerUser: stored.PerUser}
	}
	for _, p := range t.Pauses {
		if pool := pools[p.Name]; p.Scope == fsm.ScopeSlot && pool.Stopped == "" {
			pool.Stopped = explain.SlotRanges(Stopped(t.Pauses, p.Name))
			pools[p.Name] = pool
		}
	}
	waiters := make(map[string]int)
	for _, w := range t.Waits {
		for _, name := range w.Request.Locks {
			waiters[name]++
		}
	}
	list := make([]api.Pool, 0, len(pools))
	for _, name := range slices.Sorted(maps.Keys(pools)) {
		p := pools[name]
		p.Lock, p.Waiters = transport.ToUTF8(name), waiters[name]
		list = append(list, p)
	}
	return list
}

// heldPools returns Used and Count for each pool that is held. A hold in another mode than slots fills it.
func heldPools(t fsm.Table) map[string]api.Pool {
	pools := make(map[string]api.Pool)
	for _, h := range t.Holds {
		if h.Under() != 0 {
			continue
		}
		for _, name := range h.Locks {
			share, stored := h.ShareOf(name), t.Pools.Count(name)
			if share.Mode == fsm.Slots {
				p := pools[name]
				smallest := cmp.Or(min(p.Count, share.Count), p.Count, share.Count)
				pools[name] = api.Pool{Used: p.Used + share.Take, Count: cmp.Or(stored, smallest)}
			} else if stored != 0 {
				pools[name] = api.Pool{Used: stored, Count: stored}
			}
		}
	}
	return pools
}

// Takes returns api.Waiter.Takes for the amounts of a request.
func Takes(amounts []fsm.Amount) (takes []uint32) {
	for _, a := range amounts {
		takes = append(takes, a.Take)
	}
	return takes
}

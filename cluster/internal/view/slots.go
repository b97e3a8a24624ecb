package view

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

// Pools describes the pools of a table, sorted by name.
func Pools(t fsm.Table) []api.Pool {
	pools := heldPools(t)
	for _, stored := range t.Pools {
		pools[stored.Lock] = api.Pool{Used: pools[stored.Lock].Used, Count: stored.Count, Stored: true}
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

// heldPools returns Used and Count for each lock that is held in slots mode.
func heldPools(t fsm.Table) map[string]api.Pool {
	pools := make(map[string]api.Pool)
	for _, h := range t.Holds {
		if h.Mode != fsm.Slots || h.Under() != 0 {
			continue
		}
		for _, name := range h.Locks {
			p := pools[name]
			smallest := cmp.Or(min(p.Count, h.Slots), p.Count, h.Slots)
			pools[name] = api.Pool{Used: p.Used + h.Take(), Count: cmp.Or(t.Pools.Count(name), smallest)}
		}
	}
	return pools
}

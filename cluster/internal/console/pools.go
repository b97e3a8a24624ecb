package console

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/fsm"
)

// Limits of the page of pools. A pool that is alone on the page gets more room.
const (
	maxPools           = 20
	topTiles, maxTiles = 32, 1024
	topWaiters         = 5
)

// poolsPage is the body of the page of pools.
type poolsPage struct {
	Windows      []option
	Pools        []*poolCard
	Others       some[string] // the pools for which the page has no room
	Reservations some[*party] // of locks that are not pools
}

type poolCard struct {
	api.Pool
	Name, Blocked string
	Free          uint32
	Tiles         some[tile]
	Queue         some[*party]
	Usage         sum
}

// A tile shows one slot, or several slots in the same state.
type tile struct {
	Label  string
	State  string // free, held, reserved, hidden, or closed after the count was lowered
	Holder *party
}

func (c *Console) poolList(ctx context.Context, p *page) any {
	pools := c.knownPools(ctx, p)
	only, prefix := p.params.Get("pool"), p.params.Get("prefix")
	chosen := func(name string) bool { return strings.HasPrefix(name, prefix) && (only == "" || only == name) }
	names := keep(slices.Sorted(maps.Keys(pools)), func(name string) bool { return chosen(name) && c.access.Sees(p.Who, []string{name}) })
	shown := first(names, maxPools).Rows
	tiles, waiters := topTiles, topWaiters
	if len(shown) == 1 {
		tiles, waiters = maxTiles, maxRows
	}

	b := poolsPage{Others: first(names[len(shown):], maxGroups)}
	var window string
	window, b.Windows = p.choose("last", "7d", windowNames...)
	usage := c.usage(ctx, p, shown, windows[window])
	for _, name := range shown {
		pool := pools[name]
		card := &poolCard{Pool: pool, Name: name, Blocked: p.blocked(name), Free: pool.Count - min(pool.Used, pool.Count), Usage: usage[name]}
		card.Tiles = describe(card.divide(p.state.table.Holds, tiles), tiles, func(s slotRun) tile { return c.tile(p, s) })
		card.Queue = describe(keep(p.table.Waits, func(w *fsm.Wait) bool { return slices.Contains(w.Request.Locks, name) }), waiters, p.waiter)
		b.Pools = append(b.Pools, card)
	}
	b.Reservations = describe(keep(p.table.Holds, func(h *fsm.Hold) bool {
		return h.IsReservation() && slices.ContainsFunc(h.Locks, func(name string) bool { return chosen(name) && pools[name] == api.Pool{} })
	}), maxRows, p.holder)
	return b
}

// knownPools returns the pools of the table, and the idle ones whose count only last week's jobs have given.
func (c *Console) knownPools(ctx context.Context, p *page) map[string]api.Pool {
	pools := maps.Clone(p.allPools())
	decided := make(map[string]bool) // the latest hold says whether a lock is a pool
	for _, h := range p.state.table.Holds {
		for _, name := range h.Locks {
			decided[name] = true
		}
	}
	past, ok := c.past(ctx, p, history.Query{Prefix: true, Distinct: true}, 7*day)
	records := past.records
	if ok && !past.Done { // other names have filled the answer
		past, ok = c.past(ctx, p, history.Query{Prefix: true, Distinct: true, Pools: true}, 7*day)
		records = append(records, past.records...)
	}
	if ok && !past.Done {
		p.Notes = append(p.Notes, "Last week's history is too long to read, so an idle pool may be missing. A pool with a stored count is always listed: see lockctl slots.")
	}
	for _, r := range records {
		for _, name := range r.Locks {
			if !decided[name] && !pools[name].Stored && r.ShowsPool() {
				pools[name] = api.Pool{Count: r.Count}
			}
			decided[name] = true
		}
	}
	return pools
}

// slotRun is a range of slots with the same holder, or without one.
type slotRun struct {
	from, size uint32
	unnumbered bool
	hold       *fsm.Hold
	closed     bool
}

// divide returns a run for each slot of the pool. If that would give more than most runs, it joins
// neighbours. holds may include those of other locks.
func (card *poolCard) divide(holds []*fsm.Hold, most int) (runs []slotRun) {
	var held, unnumbered []slotRun
	for _, h := range holds {
		i := slices.Index(h.Locks, card.Name)
		if i < 0 || h.Under() != 0 {
			continue
		}
		for _, n := range h.SlotsOf(i) {
			held = append(held, slotRun{from: n, size: 1, hold: h})
		}
		if len(h.SlotsOf(i)) == 0 { // it has the whole pool, or the cluster has an old format
			unnumbered = append(unnumbered, slotRun{size: cmp.Or(h.ShareOf(card.Name).Take, card.Count), unnumbered: true, hold: h})
		}
	}
	if len(unnumbered) > 0 {
		return append(unnumbered, held...)
	}
	slices.SortStableFunc(held, func(a, b slotRun) int { return cmp.Compare(a.from, b.from) })
	add := func(s slotRun) {
		last := len(runs) - 1
		switch {
		case s.size == 0:
		case int(card.Count) <= most:
			for i := range s.size {
				runs = append(runs, slotRun{from: s.from + i, size: 1, hold: s.hold, closed: s.closed})
			}
		case last >= 0 && s.hold != nil && runs[last].hold == s.hold && runs[last].from+runs[last].size == s.from:
			runs[last].size++
		default:
			runs = append(runs, s)
		}
	}
	next, free := uint32(0), card.Free
	for _, s := range append(held, slotRun{from: card.Count}) {
		// Holders above a lowered count use up room, so some empty slots below it are not free.
		empty := max(min(s.from, card.Count), next) - next
		open := min(empty, free)
		add(slotRun{from: next, size: open})
		add(slotRun{from: next + open, size: empty - open, closed: true})
		add(s)
		next, free = s.from+s.size, free-open
	}
	return runs
}

func (c *Console) tile(p *page, s slotRun) tile {
	t := tile{Label: fmt.Sprint("slot ", s.from)}
	switch {
	case s.unnumbered:
		t.Label = slotAmount(s.size)
	case s.size > 1:
		t.Label = fmt.Sprintf("slots %d-%d", s.from, s.from+s.size-1)
	}
	switch {
	case s.closed:
		t.State = "closed"
	case s.hold == nil:
		t.State = "free"
	case !c.access.Sees(p.Who, s.hold.Locks):
		t.State = "hidden"
	case s.hold.IsReservation():
		t.State, t.Holder = "reserved", p.holder(s.hold)
	default:
		t.State, t.Holder = "held", p.holder(s.hold)
	}
	return t
}

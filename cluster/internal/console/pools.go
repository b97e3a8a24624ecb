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
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// Limits of the page of pools. A pool that is alone on the page gets more room.
const (
	maxPools           = 20
	topTiles, maxTiles = 32, 1024
	topWaiters         = 5
	topFailing         = 5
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
	Users         some[api.PoolUser]
	Queue         some[*party]
	Reasons       []string
	Usage         sum
	stops         schema.Pauses
}

// A tile shows one slot, or several slots in the same state.
type tile struct {
	Label  string
	State  string // free, held, reserved, hidden, stopped, or closed by a lowered count or by use elsewhere
	Holder *party
	Stop   *pauseRow
	Usage  api.SlotUsage
}

func (c *Console) poolList(ctx context.Context, p *page) any {
	pools := c.knownPools(ctx, p)
	only, prefix := p.params.Get("pool"), p.params.Get("prefix")
	chosen := func(name string) bool { return strings.HasPrefix(name, prefix) && (only == "" || only == name) }
	names := keep(slices.Sorted(maps.Keys(pools)), func(name string) bool { return chosen(name) && p.visibility.Sees([]string{name}) })
	slices.SortStableFunc(names, func(a, b string) int { return busierFirst(pools[a], pools[b]) })
	shown := first(names, maxPools).Rows
	tiles, waiters := topTiles, topWaiters
	if len(shown) == 1 {
		tiles, waiters = maxTiles, maxRows
	}

	b := poolsPage{Others: paged(p, "pools", names[len(shown):], maxGroups, itself)}
	var window string
	window, b.Windows = p.choose("last", "7d", windowNames...)
	usage := c.usage(ctx, p, slices.Sorted(slices.Values(shown)), windows[window]) // a new order needs no new sums

	whys := c.whyOfPools(ctx, p, shown)
	for i, name := range shown {
		pool := pools[name]
		own, holds := p.partOn(isLock(name)), holdsOn(p.state.table, isLock(name)) // hidden holds take room too
		slices.SortFunc(holds, schema.HoldsByName)
		unusable := pool.Used + pool.Elsewhere + view.IdleStopped(p.table.Pauses, name, pool.Count, holds)
		card := &poolCard{Pool: pool, Name: name, Blocked: p.blocked(name), Free: pool.Count - min(unusable, pool.Count), Usage: usage[name]}
		card.stops = p.table.Pauses.OfSlots(name)
		card.Tiles = paged(p, "slots", card.divide(holds, tiles), tiles, func(s slotRun) tile { return c.tile(p, card, s) })
		card.Queue, card.Reasons = paged(p, "waiters", own.Waits, waiters, p.waiter), p.queueReasons(own.Waits, whys[i])
		card.Users = paged(p, "users", view.PoolUsers(own, name), waiters, itself)
		if len(shown) > 1 { // the card links to the pool's own page instead
			card.Tiles.Pager, card.Queue.Pager, card.Users.Pager = nil, nil, nil
		}
		b.Pools = append(b.Pools, card)
	}
	b.Reservations = sortedPage(p, "holds", matching(p.table.Holds, func(h *schema.Hold) bool {
		return h.IsReservation() && slices.ContainsFunc(h.Locks, func(name string) bool { return chosen(name) && pools[name] == api.Pool{} })
	}), maxRows, schema.HoldsByName, p.holder)
	return b
}

// StoppedSlots names the stopped slots. A bare number would look like their count.
func (p poolCard) StoppedSlots() string { return explain.NamedSlots(p.Stopped) }

// TimeLimit is MaxHold for people.
func (p poolCard) TimeLimit() string { return explain.Duration(p.MaxHold) }

// busierFirst orders pools by four classes: with waiters, in use, with stopped slots, and idle. A finer order would
// make them change places at every update of the page.
func busierFirst(a, b api.Pool) int {
	class := func(p api.Pool) int {
		return slices.Index([]bool{p.Waiters > 0, p.Used > 0, p.Stopped != "", true}, true)
	}
	return cmp.Compare(class(a), class(b))
}

// knownPools returns the pools of the table, and the idle ones whose count only last week's jobs have given.
func (c *Console) knownPools(ctx context.Context, p *page) map[string]api.Pool {
	pools := maps.Clone(p.allPools())
	past, ok := c.past(ctx, p, history.Query{Prefix: true, Distinct: true}, period{length: 7 * day})
	records := past.records
	if ok && !past.Done { // other names have filled the answer
		past, ok = c.past(ctx, p, history.Query{Prefix: true, Distinct: true, Pools: true}, period{length: 7 * day})
		records = append(records, past.records...)
	}
	if ok && !past.Done {
		p.Notes = append(p.Notes, "Last week's history is too long to read, so an idle pool may be missing. A pool with a stored count is always listed: see lockctl slots.")
	}
	decided := p.state.heldAmong(records) // the latest hold says whether a lock is a pool
	for _, r := range records {
		for _, name := range r.Locks {
			if !decided[name] && !pools[name].Stored && r.ShowsPool() {
				pool := pools[name]
				pool.Count = r.Count
				pools[name] = pool
			}
			decided[name] = true
		}
	}
	return pools
}

// heldAmong says for each lock of the records whether it is held now.
func (st *state) heldAmong(records []history.Record) map[string]bool {
	held := make(map[string]bool)
	for _, r := range records {
		for _, name := range r.Locks {
			held[name] = false
		}
	}
	for _, h := range st.table.Holds {
		for _, name := range h.Locks {
			if _, ok := held[name]; ok {
				held[name] = true
			}
		}
	}
	return held
}

// slotRun is a range of slots with the same holder, or without one.
type slotRun struct {
	from, size uint32
	unnumbered bool
	hold       *schema.Hold
	closed     bool
	stop       *schema.Paused // a stopped slot has a run of its own
}

// divide returns a run for each slot of the pool. If that would give more than most runs, it joins
// neighbours. holds may include those of other locks.
func (card *poolCard) divide(holds []*schema.Hold, most int) (runs []slotRun) {
	var held, unnumbered []slotRun
	for _, h := range holds {
		i := slices.Index(h.Locks, card.Name)
		if i < 0 || h.Under() != 0 {
			continue
		}
		for _, n := range h.SlotsOf(i) {
			held = append(held, slotRun{from: n, size: 1, hold: h})
		}
		if len(h.SlotsOf(i)) == 0 { // it has the whole pool, or was granted in an old format
			unnumbered = append(unnumbered, slotRun{size: cmp.Or(h.ShareOf(card.Name).Take, card.Count), unnumbered: true, hold: h})
		}
	}
	if len(unnumbered) > 0 {
		return append(unnumbered, held...)
	}
	held = withStops(held, card.stops)
	add := func(s slotRun) {
		last := len(runs) - 1
		switch {
		case s.size == 0:
		case s.stop != nil:
			runs = append(runs, s)
		case int(card.Count) <= most:
			for i := range s.size {
				runs = append(runs, slotRun{from: s.from + i, size: 1, hold: s.hold, closed: s.closed})
			}
		case last >= 0 && s.hold != nil && runs[last].hold == s.hold && runs[last].stop == nil && runs[last].from+runs[last].size == s.from:
			runs[last].size++
		default:
			runs = append(runs, s)
		}
	}
	next, free := uint32(0), card.Free
	for _, s := range append(held, slotRun{from: card.Count}) {
		// Holders above a lowered count use up room, and so does use elsewhere, so some empty slots below it are not free.
		empty := max(min(s.from, card.Count), next) - next
		open := min(empty, free)
		add(slotRun{from: next, size: open})
		add(slotRun{from: next + open, size: empty - open, closed: true})
		add(s)
		next, free = s.from+s.size, free-open
	}
	return runs
}

// withStops marks the held slots that are stopped, adds the other stopped ones, and sorts them all.
func withStops(held []slotRun, stops schema.Pauses) []slotRun {
	byNumber := func(a, b slotRun) int { return cmp.Compare(a.from, b.from) }
	slices.SortStableFunc(held, byNumber)
	var idle []slotRun
	for i := range stops {
		s := slotRun{from: stops[i].Slot, size: 1, stop: &stops[i]}
		if at, found := slices.BinarySearchFunc(held, s, byNumber); found {
			held[at].stop = s.stop
		} else {
			idle = append(idle, s)
		}
	}
	return slices.SortedStableFunc(slices.Values(append(held, idle...)), byNumber)
}

func (c *Console) tile(p *page, card *poolCard, s slotRun) tile {
	t := tile{Label: fmt.Sprint("slot ", s.from)}
	switch {
	case s.unnumbered:
		t.Label = slotAmount(s.size)
	case s.size > 1:
		t.Label = fmt.Sprintf("slots %d-%d", s.from, s.from+s.size-1)
	default:
		t.Usage = card.Usage.ofSlot(s.from)
	}
	if s.stop != nil {
		t.Stop = new(p.pause(view.SlotStop(schema.Table{Now: p.table.Now, Clock: p.table.Clock}, *s.stop, []uint32{s.from})))
	}
	switch {
	case s.stop != nil && s.hold == nil:
		t.State = "stopped"
	case s.closed:
		t.State = "closed"
	case s.hold == nil:
		t.State = "free"
	case !p.visibility.Sees(s.hold.Locks):
		t.State = "hidden"
	case s.hold.IsReservation():
		t.State, t.Holder = "reserved", p.holder(s.hold)
	default:
		t.State, t.Holder = "held", p.holder(s.hold)
	}
	return t
}

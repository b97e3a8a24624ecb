package history

import (
	"cmp"
	"container/heap"
	"context"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

const (
	topUsers = 10

	// maxUsers bounds memory, since every hold may have another owner. Beyond it, the smaller half of the
	// users is forgotten.
	maxUsers = 20_000
)

// Usage sums up the records of the lock in q, as far as sees accepts their locks.
//
// In the figures of single slots, a run, also that of a guest, counts for each of its slots. It does not count as a failure
// of the slot if it never started, gave way, or was ended by the cluster, as by a break or a time limit.
func (src Source) Usage(ctx context.Context, q Query, sees func(locks []string) bool) (api.Usage, error) {
	lock := string(q.Lock)
	t, slots := tally{}.forLock(lock), slotTally{}
	all, err := t.clip(src).Walk(ctx, q, func(r *Record) bool {
		if sees(r.Locks) {
			t.add(r)
			slots.add(r, lock)
		}
		return true
	}, nil)
	t.BySlot, t.MoreSlots = slots.finish(all.Stopped)
	return t.finish(q, all), err
}

// forLock returns a copy of a tally that has no holds yet.
func (t tally) forLock(name string) *tally {
	t.Lock, t.mostUsers = transport.ToUTF8(name), maxUsers
	t.waits, t.users = map[int64]int{}, map[string]*api.UserUsage{}
	return &t
}

// clip returns a source whose first page sets the period of the tally.
func (t *tally) clip(src Source) Source {
	return func(ctx context.Context, q Query) (Page, error) {
		p, err := src(ctx, q)
		if q.Cursor == (Cursor{}) {
			t.Until = min(cmp.Or(q.Until, p.Now), p.Now)
			t.Since, t.at = min(p.Since, t.Until), t.Until
		}
		return p, err
	}
}

// finish returns the sums at the end of a walk.
func (t *tally) finish(q Query, all Page) api.Usage {
	t.Since, t.Slots, t.Stale = min(all.Since, t.Until), cmp.Or(all.Slots, t.Slots), all.Stale
	t.moveTo(t.Since, true)
	if q.Until == 0 {
		t.Waiting, t.LongestWait = all.Waiting, max(t.LongestWait, all.LongestWait)
	}
	t.MedianWait, t.Users = t.medianWait(), []api.UserUsage{}
	for _, u := range t.largest(topUsers) {
		u.User = transport.ToUTF8(u.User)
		t.Users = append(t.Users, *u)
	}
	return t.Usage
}

// tally sweeps backwards through time. Records come in the order of their ends, so it only has to
// remember the holds that overlap the present moment.
type tally struct {
	api.Usage
	at    int64
	open  openHolds
	level int           // slots in use at that moment
	waits map[int64]int // how often each rounded time has occurred
	users map[string]*api.UserUsage

	mostUsers int // its part of maxUsers
}

func (t *tally) add(r *Record) {
	switch r.Kind {
	case Gap:
		t.Gaps++
		t.moveTo(r.Ended, true)
		t.moveTo(r.Began, false)
	case Wait:
		t.GaveUp++
		t.LongestWait = max(t.LongestWait, r.Ended-r.Began)
	case Hold, Running:
		if r.Under == 0 { // otherwise its reservation has the slots
			t.addHold(r)
		}
	}
}

func (t *tally) addHold(r *Record) {
	t.moveTo(r.Ended, true)
	if r.Mode == schema.Exclusive { // an overlap could only come from the clocks of two leaders
		t.open, t.level = t.open[:0], 0
	}
	if t.Slots == 0 && len(r.Locks) == 1 {
		t.Slots = r.Count
	}
	lock := transport.FromUTF8(t.Lock)
	slots := max(len(r.SlotsOf(lock)), 1)
	if r.Mode == schema.Exclusive && slots == 1 && r.Locks[0] == lock { // a pool may be too large for numbers
		slots = max(slots, int(r.Count))
	}
	heap.Push(&t.open, openHold{r.Began, slots})
	if t.level += slots; t.level > t.Peak {
		t.Peak, t.AtPeak = t.level, 0
	}
	if t.Holds++; r.Failed() {
		t.Failed++
	}
	if r.Waited > 0 && r.Began >= t.Since {
		t.Waits++
		t.waits[round(r.Waited)]++
		t.LongestWait = max(t.LongestWait, r.Waited)
	}
	u := t.user(r.UserName())
	u.Holds++
	u.Held += int64(slots) * max(t.at-max(r.Began, t.Since), 0)
}

// moveTo moves back to a time. The time in between counts as a gap unless it is known.
func (t *tally) moveTo(to int64, known bool) {
	to = max(to, t.Since)
	for {
		for len(t.open) > 0 && t.open[0].began >= t.at {
			t.level -= heap.Pop(&t.open).(openHold).slots
		}
		if t.at <= to {
			return
		}
		span := t.at - to
		if len(t.open) > 0 {
			span = min(span, t.at-t.open[0].began)
		}
		t.at -= span
		switch {
		case !known:
			t.Missing += span
		case t.level > 0:
			t.InUse += span
			if t.Held += span * int64(t.level); t.level == t.Peak {
				t.AtPeak += span
			}
		}
	}
}

func (t *tally) user(name string) *api.UserUsage {
	if u := t.users[name]; u != nil {
		return u
	}
	if len(t.users) >= t.mostUsers {
		for _, u := range t.largest(math.MaxInt)[t.mostUsers/2:] {
			delete(t.users, u.User)
		}
	}
	u := &api.UserUsage{User: strings.Clone(name)}
	t.users[u.User] = u
	return u
}

func (t *tally) largest(n int) []*api.UserUsage {
	list := slices.SortedFunc(maps.Values(t.users), func(a, b *api.UserUsage) int {
		return cmp.Or(cmp.Compare(b.Held, a.Held), cmp.Compare(b.Holds, a.Holds), cmp.Compare(a.User, b.User))
	})
	return list[:min(n, len(list))]
}

func (t *tally) medianWait() int64 {
	below := 0
	for _, ms := range slices.Sorted(maps.Keys(t.waits)) {
		if below += t.waits[ms]; 2*below >= t.Waits {
			return ms
		}
	}
	return 0
}

// round keeps four digits.
func round(n int64) int64 {
	unit := int64(1)
	for n/unit >= 10_000 {
		unit *= 10
	}
	return n / unit * unit
}

type openHold struct {
	began int64
	slots int
}

// openHolds is a heap with the latest beginning on top.
type openHolds []openHold

func (h openHolds) Len() int           { return len(h) }
func (h openHolds) Less(i, j int) bool { return h[i].began > h[j].began }
func (h openHolds) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *openHolds) Push(v any)        { *h = append(*h, v.(openHold)) }

func (h *openHolds) Pop() (v any) {
	v, *h = (*h)[len(*h)-1], (*h)[:len(*h)-1]
	return v
}

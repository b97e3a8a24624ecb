package history

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// maxUsages is the number of locks that lockctl usage lists for a prefix.
const maxUsages = 10_000

// ErrTooManyLocks is the error of [Source.Usages] for a prefix that selects too much.
var ErrTooManyLocks = fmt.Errorf("more than %d locks have this prefix: give a longer prefix, or a shorter period", maxUsages)

// PresentIn returns the counts and the waiters of the locks that have any.
func PresentIn(table schema.Table) map[string]Present {
	present := queuesOf(table.Waits, table.Now)
	for _, pool := range view.Pools(table) {
		name := transport.FromUTF8(pool.Lock)
		p := present[name]
		p.Slots = pool.Count
		present[name] = p
	}
	return present
}

// Usages is like [Source.Usage] for each lock whose name begins with q.Lock, and reads the history only
// once. present, from [PresentIn], adds the counts, the waiters, and the unused pools. The result is sorted by name.
func (src Source) Usages(ctx context.Context, q Query, present map[string]Present, sees func(locks []string) bool) ([]api.Usage, error) {
	q.Prefix = true
	var unused tally // gets only the gaps; the tally of each lock begins as its copy
	tallies := make(map[string]*tally)
	tallyOf := func(name string) *tally {
		if tallies[name] == nil && len(tallies) <= maxUsages && strings.HasPrefix(name, string(q.Lock)) {
			name = strings.Clone(name)
			tallies[name] = unused.forLock(name)
		}
		return tallies[name]
	}
	all, err := unused.clip(src).Walk(ctx, q, func(r *Record) bool {
		switch {
		case r.Kind == Gap:
			unused.add(r)
			for _, t := range tallies {
				t.add(r)
			}
		case (r.IsHold() || r.Kind == Wait) && sees(r.Locks):
			if r.Kind == Running && len(r.Locks) == 1 {
				r.Count = present[r.Locks[0]].Slots
			}
			for _, name := range r.Locks {
				t := tallyOf(name)
				if t != nil {
					t.mostUsers = max(maxUsers/len(tallies), 10*topUsers)
					t.add(r)
				}
			}
		}
		return true
	}, func(Page) bool { return len(tallies) <= maxUsages })
	if err != nil {
		return nil, err
	}
	for name := range present {
		if sees([]string{name}) {
			tallyOf(name)
		}
	}
	if len(tallies) > maxUsages {
		return nil, ErrTooManyLocks
	}
	list := make([]api.Usage, 0, len(tallies))
	for _, name := range slices.Sorted(maps.Keys(tallies)) {
		all.Present = present[name]
		list = append(list, tallies[name].finish(q, all))
	}
	return list, nil
}

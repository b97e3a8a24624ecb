package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

const (
	sumWait = time.Second // how long a page waits for new figures
	sumTime = time.Minute // how long the figures of one page may take
	maxSums = 64          // pages in the cache
)

// sum has the figures of lockctl usage. The zero value means that they are not ready.
type sum struct {
	*api.Usage
	Err error
}

// The templates call these methods.

func (s sum) WasUsed() bool                { return explain.WasUsed(*s.Usage) }
func (s sum) Period() span                 { return span(s.Until - s.Since) }
func (s sum) Average() string              { return fmt.Sprintf("%.1f", explain.PerPeriod(*s.Usage, s.Held)) }
func (s sum) OfTime(ms int64) string       { return percent(explain.PerPeriod(*s.Usage, ms)) }
func (s sum) Share(u api.UserUsage) string { return percent(explain.UserShare(*s.Usage, u)) }

// Failing returns the slots with the most failures.
func (s sum) Failing() []api.SlotUsage {
	list := keep(s.BySlot, func(u api.SlotUsage) bool { return u.Failed > 0 })
	slices.SortStableFunc(list, func(a, b api.SlotUsage) int { return cmp.Compare(b.Failed, a.Failed) })
	return first(list, topFailing).Rows
}

// ofSlot returns the zero value if no runs of the slot are known.
func (s sum) ofSlot(n uint32) api.SlotUsage {
	if s.Usage == nil || s.Err != nil {
		return api.SlotUsage{}
	}
	i, found := slices.BinarySearchFunc(s.BySlot, n, func(u api.SlotUsage, n uint32) int { return cmp.Compare(u.Slot, n) })
	if !found {
		return api.SlotUsage{}
	}
	return s.BySlot[i]
}

func percent(share float64) string { return fmt.Sprintf("%.1f\u00a0%%", 100*share) }

// usage returns the figures of the locks, as far as they are ready.
func (c *Console) usage(ctx context.Context, p *page, locks []string, back time.Duration) map[string]sum {
	if len(locks) == 0 {
		return nil
	}
	visibility, stale := p.visibility, p.Status.LeaderID == ""
	key := fmt.Sprintf("%q %v %#v", locks, back, visibility)
	return c.sums.get(ctx, key, func(ctx context.Context) map[string]sum {
		all := make(map[string]sum)
		for _, name := range locks {
			q := history.Query{Lock: []byte(name), Since: time.Now().Add(-back).UnixMilli(), Stale: stale}
			u, err := sinceItsStart(c.node.History).Usage(ctx, q, visibility.Sees)
			all[name] = sum{&u, err}
		}
		return all
	})
}

// sinceItsStart lets a period begin where the history does. A cluster that was upgraded or restored has no
// earlier records, and that is no gap in its history.
func sinceItsStart(src history.Source) history.Source {
	return func(ctx context.Context, q history.Query) (history.Page, error) {
		p, err := src(ctx, q)
		if p.Gap != nil && p.Done && p.Gap.To < p.Now {
			p.Since, p.Gap = max(p.Since, p.Gap.To), nil
		}
		return p, err
	}
}

// sums caches figures. Summing up a long history takes longer than a page may wait, so a goroutine
// does it, for one page at a time. The goroutine ends after sumTime at the latest.
type sums struct {
	mu   sync.Mutex
	kept map[string]keptSums
	busy bool
}

type keptSums struct {
	byLock  map[string]sum
	expires time.Time
}

// get renews the figures if they have expired, and returns the latest ones, or nil.
func (s *sums) get(ctx context.Context, key string, compute func(context.Context) map[string]sum) map[string]sum {
	s.mu.Lock()
	old := s.kept[key]
	renew := !s.busy && time.Now().After(old.expires)
	s.busy = s.busy || renew
	s.mu.Unlock()
	if !renew {
		return old.byLock
	}
	done := make(chan map[string]sum, 1)
	go func() { done <- s.renew(context.WithoutCancel(ctx), key, compute) }()
	select {
	case fresh := <-done:
		return fresh
	case <-time.After(sumWait):
		return old.byLock
	}
}

func (s *sums) renew(ctx context.Context, key string, compute func(context.Context) map[string]sum) map[string]sum {
	ctx, cancel := context.WithTimeoutCause(ctx, sumTime, fmt.Errorf("it takes more than %v; choose one pool, or a shorter period", sumTime))
	defer cancel()
	began := time.Now()
	fresh := compute(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.kept == nil || len(s.kept) >= maxSums {
		s.kept = make(map[string]keptSums)
	}
	// An open page then costs at most a tenth of a processor.
	s.kept[key], s.busy = keptSums{fresh, time.Now().Add(10 * time.Since(began))}, false
	return fresh
}

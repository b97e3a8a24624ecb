package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/history"
)

const (
	maxRecords = 10_000 // that a page reads

	// A page may be fetched several times a second. So the result of a slow read is used again, for ten
	// times as long as the read took.
	slowRead  = 50 * time.Millisecond
	maxCached = 8
)

// extract is the result of a query, for all viewers with the same visibility.
type extract struct {
	history.Page
	records []history.Record
	expires time.Time
}

// extracts caches the results of slow queries.
type extracts struct {
	mu   sync.Mutex
	kept map[string]extract
}

// period is a span of time, in Unix milliseconds. The zero value is the whole history.
type period struct {
	since, until int64         // 0 is no limit
	length       time.Duration // without since: how far it reaches back from its end
}

// bounds returns the beginning and the end of the period.
func (d period) bounds(now int64) (from, to int64) {
	to = min(cmp.Or(d.until, now), now)
	if d.since == 0 && d.length != 0 {
		return to - d.length.Milliseconds(), to
	}
	return d.since, to
}

// past returns the latest records of a period that the viewer may see.
func (c *Console) past(ctx context.Context, p *page, q history.Query, back period) (x extract, ok bool) {
	q.Limit, q.Stale = cmp.Or(q.Limit, maxRecords), p.Status.LeaderID == ""
	x, err := c.extracts.get(ctx, c.node.History, q, back, p.visibility)
	if err != nil {
		p.noteOnce("Cannot read the history: " + err.Error() + ".")
	}
	x.records = slices.Clone(x.records) // the cache shares them
	return x, err == nil
}

// get does not count hidden records towards the limit. Otherwise a link to a next page would tell that they match a text.
func (e *extracts) get(ctx context.Context, src history.Source, q history.Query, back period, visibility access.Visibility) (x extract, err error) {
	key, began := fmt.Sprintf("%v %v %#v", q, back, visibility), time.Now()
	e.mu.Lock()
	cached := e.kept[key]
	e.mu.Unlock()
	if began.Before(cached.expires) {
		return cached, nil
	}
	const wait = 4 * clusterWait // a server's disk may be slow
	ctx, cancel := context.WithTimeoutCause(ctx, wait, fmt.Errorf("no answer within %v", wait))
	defer cancel()
	q.Since, _ = back.bounds(began.UnixMilli())
	q.Until = back.until
	size := 0
	x.Page, err = src.Walk(ctx, q, func(r *history.Record) bool {
		if !visibility.Sees(r.Locks) {
			return false
		}
		x.records = append(x.records, *r)
		return true
	}, func(p history.Page) bool {
		size += len(p.Data)
		return size < history.MaxPageBytes && time.Since(began) < clusterWait
	})
	if took := time.Since(began); err == nil && took > slowRead {
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.kept == nil || len(e.kept) >= maxCached {
			e.kept = make(map[string]extract)
		}
		x.expires = time.Now().Add(10 * min(took, clusterWait))
		e.kept[key] = x
	}
	return x, err
}

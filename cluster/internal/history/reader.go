package history

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// sourceWait is how long a query waits for a page from one server's disk. Then it asks the next server.
const sourceWait = 5 * time.Second

// Reader answers queries from a server's table, its store, and the stores of the other servers.
//
// lockctl history and usage also show a gap that lies after --until. A hold is recorded when it ends, so that gap may
// hide holds of the period. Without a leader, a server answers both commands after 5 s, with the records that it has.
type Reader struct {
	Store  *Store
	Others []Source // [Store.Scan] of each

	// Table calls f with the table. Nothing else may use the table meanwhile.
	Table func(f func(*fsm.View))
	// View is like Table, but f only reads, and others may read meanwhile. If it is nil, Table serves.
	View func(f func(*fsm.View))
}

// Page is the [Source] of the whole history.
func (r Reader) Page(ctx context.Context, q Query) (p Page, err error) {
	now := time.Now().UnixMilli()
	if r.Store.isOn() {
		q.Since = max(q.Since, r.Store.expiry())
	}
	if q.Cursor == (Cursor{}) || q.Cursor.Fence != 0 {
		p, err = r.running(ctx, q)
	} else {
		p, err = r.ended(ctx, q)
	}
	p.Now, p.Since = max(p.Now, now), max(p.Since, q.Since)
	return p, err
}

// ended returns a page of stored records. A span is a gap only if no server has it.
func (r Reader) ended(ctx context.Context, q Query) (p Page, err error) {
	end, gap := later(q.After, origin), Span{q.Since, math.MaxInt64}
	for _, src := range append([]Source{r.Store.Scan}, r.Others...) {
		one, cancel := context.WithTimeout(ctx, sourceWait)
		if p, err = src(one, q); err != nil {
			p = unknown(q)
		}
		cancel()
		if p.Gap == nil {
			break
		}
		gap.To = min(gap.To, p.Gap.To)
		gap.From = min(max(gap.From, p.Gap.From), gap.To)
		p.Gap, q.After = &gap, p.Next.Before
	}
	p.Done = !end.before(p.Next.Before)
	return p, context.Cause(ctx)
}

// running returns a page of the holds that existed when the query began, the highest fence first.
func (r Reader) running(ctx context.Context, q Query) (p Page, err error) {
	var holds []*schema.Hold
	var table *fsm.Snapshot
	var head Position
	var last schema.Moment
	var sites schema.Sites
	r.Table(func(m *fsm.View) {
		sites = m.Sites()
		if head, last = r.Store.head(); q.isForOneLock() {
			holds, p.Present = m.Holders(string(q.Lock)), presentOf(m, string(q.Lock))
		} else if !q.Distinct {
			table = m.Snapshot()
		}
	})
	if table != nil {
		holds = table.Holds()
	}
	if q.Cursor == (Cursor{}) {
		q.Cursor = Cursor{Fence: math.MaxUint64, Before: head}
		if p.Stale = q.Stale; q.Stale { // after a restart without a leader, the files are ahead of the table
			q.Cursor.Before = r.Store.end()
		}
	}
	p.Now = max(time.Now().UnixMilli(), int64(last.Unix))

	var list []Record
	trim := func() {
		slices.SortFunc(list, func(a, b Record) int { return cmp.Compare(b.Fence, a.Fence) })
		list = list[:min(len(list), q.limit()+1)]
	}
	add := func(h *Record) bool {
		if h.IsHold() && h.Fence < q.Cursor.Fence && q.wants(h) {
			if list = append(list, *h); len(list) > 2*q.limit() {
				trim()
			}
		}
		return true
	}
	for _, h := range holds {
		if q.wantsHold(h) {
			v := holdRecord(h, sites, last)
			if len(h.Locks) == 1 {
				v.Count = p.Slots
			}
			if v.Kind, v.Ended = Running, p.Now; h.Ending != nil {
				v.Cause, v.By = h.Ending.Cause, h.Ending.By
			}
			add(&v)
		}
	}
	if q.Cursor.Before.before(head) { // some of the holds may have ended since the first page
		since := q
		since.After, since.Cursor, since.Limit = q.Cursor.Before, Cursor{Before: head}, 0
		if _, err := Source(r.ended).Walk(ctx, since, add, nil); err != nil {
			return p, err
		}
	}
	trim()
	p.Next.Before = q.Cursor.Before
	for i := range list {
		if i == q.limit() || len(p.Data) >= MaxPageBytes {
			p.Next.Fence = list[i-1].Fence
			break
		}
		p.Data = appendRecord(p.Data, Position{}, &list[i])
	}
	return p, nil
}

func presentOf(m *fsm.View, lock string) (p Present) {
	_, p.Slots = m.Slots(lock)
	p.Stopped = explain.SlotRanges(view.Stopped(m.Pauses(), lock))
	now := schema.Moment{Table: m.Now(), Unix: schema.Millis(time.Now().UnixMilli())}
	for w := range m.Queue(lock) {
		p.Waiting, p.LongestWait = p.Waiting+1, max(p.LongestWait, int64(w.Waited(now)))
	}
	return p
}

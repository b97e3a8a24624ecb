package history

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

// A pageEnd ends a query at the last lock of its page, so that a page does not pay for the later ones.
type pageEnd struct {
	q     *JobQuery
	locks []string // each is certain to be listed, unless it is beyond the page
}

func (e *pageEnd) add(lock string) {
	e.locks = append(e.locks, lock)
	if len(e.locks) == 2*e.q.pageSize() {
		e.cut()
	}
}

func (e *pageEnd) cut() {
	slices.Sort(e.locks)
	e.locks = slices.Compact(e.locks)
	if size := e.q.pageSize(); len(e.locks) >= size {
		e.locks, e.q.last = e.locks[:size], e.locks[size-1]
	}
}

// resultsOfPage returns the results of the first locks that fill a page. It is for a query that lists every lock with a result.
func (q *JobQuery) resultsOfPage(m *fsm.View) (results []*jobs.Result) {
	end := pageEnd{q: q}
	wantsAll := len(q.User)+len(q.Job) == 0 && !q.Named
	wanted := func(j *jobs.Result) bool { return q.wantsJob(j.User, j.Name) }
	for _, lock := range m.LocksWithResults() {
		if q.wantsName(lock) && (wantsAll || slices.ContainsFunc(m.Results(lock), wanted)) {
			end.add(lock)
		}
	}
	end.cut()
	for _, lock := range end.locks {
		results = append(results, m.Results(lock)...)
	}
	return results
}

// holdsOfPage returns the holds of the page's locks, sorted by fence. Without Failed, a query lists every lock with a
// running job, so those can fill the page.
func (q *JobQuery) holdsOfPage(table *fsm.Claims) (holds []*schema.Hold) {
	end := pageEnd{q: q}
	isOutside := func(h *schema.Hold) bool { return !slices.ContainsFunc(h.Locks, q.wantsName) }
	for _, h := range table.UnsortedHolds() {
		if isOutside(h) {
			continue
		}
		holds = append(holds, h)
		if q.Failed || !h.IsRun() || !q.wantsJob(h.UserName(), h.Call.Name) {
			continue
		}
		for _, lock := range h.Locks {
			if q.wantsName(lock) {
				end.add(lock)
			}
		}
	}
	end.cut()
	holds = slices.DeleteFunc(holds, isOutside)
	slices.SortFunc(holds, func(a, b *schema.Hold) int { return cmp.Compare(a.Fence, b.Fence) })
	return holds
}

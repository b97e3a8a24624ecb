package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

const (
	// A waiter is starved if it waited for at least starvedAfter, while at least starvedGrants
	// later requests got the lock. starvedAfter leaves room for a fault, which is scheduled for
	// five seconds at most, plus the nine seconds that a client may need to notice a partition.
	starvedAfter  = 15 * time.Second
	starvedGrants = 20
)

// waiter is a request that waited, or may have waited.
type waiter struct {
	history.Pair
	// since is when the client was told that its request is queued. Earlier time does not count,
	// because a partition may have kept the request from the leader. If the client was never told,
	// since is the time of the call.
	since time.Duration
	until time.Duration
}

// waiters lists the blocking requests for one lock or for any of several. Requests for all of
// several locks are left out: while one of these locks is held, later requests are allowed to get
// the others first. Requests that certainly failed are left out too.
func waiters(ops []history.Op, pairs []history.Pair) (all []waiter) {
	queued := map[int][]time.Duration{} // by process
	end := time.Duration(0)
	for _, op := range ops {
		if op.F == history.Queued {
			queued[op.Process] = append(queued[op.Process], op.Time)
		}
		end = op.Time
	}
	for _, p := range pairs {
		if p.Call.F != history.Acquire || p.Call.Try || p.Call.All || p.Type() == history.Fail {
			continue
		}
		w := waiter{p, p.Call.Time, end}
		if p.Done {
			w.until = p.Return.Time
		}
		list := queued[p.Call.Process]
		if i, _ := slices.BinarySearch(list, p.Call.Time); i < len(list) && list[i] < w.until {
			w.since = list[i]
		}
		all = append(all, w)
	}
	return all
}

// starved checks that no request waits too long while later ones get the lock. Grants that overtake
// a waiter while its node is disconnected do not count. A long wait is a violation even if the
// request gets the lock in the end.
func starved(ops []history.Op, pairs []history.Pair, a *audit) Result {
	r := Result{Verdict: Pass}
	byLock := map[string][]history.Pair{} // grants, ordered by call
	for _, p := range pairs {
		if granted(p) {
			for _, l := range p.Return.Locks {
				byLock[l] = append(byLock[l], p)
			}
		}
	}
	for _, w := range waiters(ops, pairs) {
		r.Looked++
		if w.until-w.since < starvedAfter {
			continue
		}
		for _, l := range w.Call.Locks {
			if n := w.overtakers(pairs, byLock[l], l, a.passedOver[waiterKey{w.Call.Owner, l}]); n >= starvedGrants {
				r.problem(w.Return.Index, "op %d: %s waited for %s for %v while %d later requests got it: %s",
					w.Call.Index, w.Call.Owner, l, w.until-w.since, n, w.outcome())
			}
		}
	}
	return r
}

func (w waiter) outcome() string {
	if granted(w.Pair) {
		return "it then got " + w.Return.Locks[0]
	}
	return cmp.Or(w.Return.Error, "it was still waiting at the end")
}

// passed counts the grants of a lock that overtook w: they were requested after its turn had come, and
// granted before w. lawful lists the fences that were allowed to overtake w, which do not count.
// Neither do grants with a higher priority.
func (w waiter) passed(grants []history.Pair, turn time.Duration, lawful []fenceRange) (n int) {
	i, _ := slices.BinarySearchFunc(grants, turn, func(q history.Pair, t time.Duration) int {
		if q.Call.Time <= t {
			return -1
		}
		return 1
	})
	for _, q := range grants[i:] {
		f := q.Return.Fence
		before := q.Return.Time < w.until
		if granted(w.Pair) {
			before = f < w.Return.Fence
		}
		if before && q.Call.Priority <= w.Call.Priority && !slices.ContainsFunc(lawful, func(s fenceRange) bool { return s.first <= f && f <= s.last }) {
			n++
		}
	}
	return n
}

package view

import (
	"cmp"
	"iter"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// queues is an fsm.View, or the waiters of a table by lock.
type queues interface {
	Queue(lock string) iter.Seq[*schema.Wait]
	QueueLen(lock string) int
}

type tableQueues map[string][]*schema.Wait

func (q tableQueues) Queue(lock string) iter.Seq[*schema.Wait] { return slices.Values(q[lock]) }
func (q tableQueues) QueueLen(lock string) int                 { return len(q[lock]) }

// placeOf returns the worst place of a waiter that needs all its locks, and otherwise the best.
func placeOf(w *schema.Wait, placeIn func(lock string) int) int {
	place := placeIn(w.Request.Locks[0])
	for _, name := range w.Request.Locks[1:] {
		if w.Request.Choice == schema.All {
			place = max(place, placeIn(name))
		} else {
			place = min(place, placeIn(name))
		}
	}
	return place
}

// countWaiters returns for each hold how many requests wait for any of its locks. It adds up a hold's
// queues from the longest one, which it need not read. Holds of the same pools share these sums.
func countWaiters(holds []*schema.Hold, q queues) []int {
	type sum struct {
		earlier *int
		lock    string
	}
	sums, counts := make(map[sum]*int), make([]int, len(holds))
	for i, h := range holds {
		if len(h.Locks) == 1 {
			counts[i] = q.QueueLen(h.Locks[0])
			continue
		}
		locks := slices.DeleteFunc(slices.Clone(h.Locks), func(name string) bool { return q.QueueLen(name) == 0 })
		slices.SortFunc(locks, func(a, b string) int { return cmp.Or(q.QueueLen(b)-q.QueueLen(a), cmp.Compare(a, b)) })
		var earlier *int
		for j, name := range locks {
			key := sum{earlier, name}
			if sums[key] == nil {
				sums[key] = new(counts[i] + waitersOutside(q, name, locks[:j]))
			}
			earlier, counts[i] = sums[key], *sums[key]
		}
	}
	return counts
}

// waitersOutside counts the waiters for a lock that want none of the others.
func waitersOutside(q queues, lock string, others []string) (n int) {
	if len(others) == 0 {
		return q.QueueLen(lock)
	}
	for w := range q.Queue(lock) {
		if !slices.ContainsFunc(others, func(name string) bool { return slices.Contains(w.Request.Locks, name) }) {
			n++
		}
	}
	return n
}

package check

import (
	"slices"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// queue checks that the waiters for one exclusive lock are served in the order of the queue. A
// waiter may be overtaken only while its node is disconnected, between the events "away" and
// "back".
//
// Each stream is checked by itself, from one gap to the next. A node that receives a snapshot skips
// events, so a jump in its fences or tickets also counts as a gap. Differences between the nodes' streams
// are left to another check, [streams].
func queue(events []history.Event) Result {
	r := Result{Verdict: Pass}
	byNode := map[string]*streamQueues{}
	for _, e := range events {
		if byNode[e.Node] == nil || e.Gap {
			byNode[e.Node] = &streamQueues{waiting: map[string][]uint64{}}
		}
		s := byNode[e.Node]
		s.forgetAtJump(e)
		if len(e.Locks) != 1 || e.Mode != "exclusive" {
			// Requests for several locks, shared requests and requests for slots may overtake each
			// other.
			continue
		}
		lock := e.Locks[0]
		q := s.waiting[lock]
		if e.Kind == "granted" {
			r.Looked++
			// The granted ticket need not be in q. Suppose that a request waits for any of several
			// locks. Its "queued" event names several locks, so the loop ignored it. Its "granted"
			// event names only one lock, and gets here. That grant is legal if the request was
			// queued before all waiters in q.
			if len(q) > 0 && (e.Ticket == 0 || e.Ticket > q[0]) {
				r.problem(0, "%s: on %s, fence %d was granted to ticket %d of %s, but ticket %d was ahead in the queue", lock, e.Node, e.Fence, e.Ticket, e.Owner, q[0])
			}
		}
		s.waiting[lock] = queueAfter(q, e)
	}
	return r
}

// streamQueues has the queues that one node's stream has shown since its last gap.
type streamQueues struct {
	waiting       map[string][]uint64 // by lock: tickets of connected waiters, in the order of the queue
	fence, ticket uint64              // the latest ones in the stream; 0 before the first
}

// forgetAtJump records the new fence or ticket of e. If that number does not follow the previous
// one, forgetAtJump empties all queues.
func (s *streamQueues) forgetAtJump(e history.Event) {
	advance := func(last *uint64, next uint64) {
		if *last != 0 && next != *last+1 {
			clear(s.waiting)
		}
		*last = next
	}
	switch e.Kind {
	case "granted":
		advance(&s.fence, e.Fence)
	case "queued":
		advance(&s.ticket, e.Ticket)
	}
}

// queueAfter applies an event to q, the tickets of a lock's connected waiters.
func queueAfter(q []uint64, e history.Event) []uint64 {
	i := slices.Index(q, e.Ticket)
	switch {
	case e.Kind == "queued":
		return append(q, e.Ticket)
	case i < 0 && e.Kind == "back":
		at := slices.IndexFunc(q, func(t uint64) bool { return t > e.Ticket })
		if at < 0 {
			at = len(q)
		}
		return slices.Insert(q, at, e.Ticket)
	case i >= 0 && (e.Kind == "granted" || e.Kind == "away" || dropsWaiter(e)):
		return slices.Delete(q, i, i+1)
	}
	return q
}

// dropsWaiter says whether e ends a wait without a grant. If "superseded" has no cause, a newer
// request took over the waiter, which keeps its place.
func dropsWaiter(e history.Event) bool {
	return e.Kind == "withdrawn" || e.Kind == "superseded" && e.Cause != ""
}

package fsm

import "cmp"

// PriorityStep converts a priority to time: a waiter with priority N is queued as if it had come N
// times PriorityStep earlier.
const PriorityStep = Millis(60_000)

// rank is the key by which all queues sort a waiter. It never changes.
type rank struct {
	since  int64 // Wait.Since plus Wait.Missed, minus Priority × PriorityStep
	ticket Ticket
}

func (w *Wait) rank() rank {
	return rank{int64(min(w.Since, maxTime)+w.Missed) - int64(w.Request.Priority)*int64(PriorityStep), w.Ticket}
}

// maxTime caps the time in a rank, so that the sums cannot overflow an int64. It is millions of
// years.
const maxTime = Millis(1 << 60)

func (a rank) compare(b rank) int {
	return cmp.Or(cmp.Compare(a.since, b.since), cmp.Compare(a.ticket, b.ticket))
}

func (a rank) before(b rank) bool { return a.compare(b) < 0 }

// byRank orders waiters as the queues do.
func byRank(a, b *claim) int { return a.wait.rank().compare(b.wait.rank()) }

func waitsByRank(a, b *Wait) int { return a.rank().compare(b.rank()) }

// place returns the position of a waiter's seat among the waiters of its lock, counted from 1. Waiters
// that are set aside (see claim.aside) all count as being ahead of s. The loop walks the seats behind s,
// not those ahead, because a new waiter without a priority has few or no seats behind it.
func (s *seat) place() int {
	n := s.lock.waiting()
	if !s.claim.aside {
		for behind := s.next; behind != nil; behind = behind.next {
			n--
		}
	}
	return n
}

package clientport

import (
	"encoding/json"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/transport"
)

// list answers LOCK_LIST: a line for each lock of each hold.
func (s *session) list(q *transport.Request) bool {
	if s.flush() != nil {
		return false
	}
	t, err := s.visibleTable(q)
	if err != nil {
		return s.refuse(fault(err))
	}
	ok := s.sendPaced(len(t.Holds), func(i int) {
		for _, name := range t.Holds[i].Locks {
			s.out = transport.AppendLock(s.out, name, t.Holds[i].Owner)
		}
	})
	if !ok {
		return false
	}
	s.out = transport.AppendListEnd(s.out)
	return s.flush() == nil
}

// holds answers HOLDS.
func (s *session) holds(q *transport.Request) bool {
	if s.flush() != nil {
		return false
	}
	if q.OnHost != "" {
		return s.holdsOnHost(q)
	}
	t, err := s.visibleTable(q)
	if err != nil {
		return s.refuse(fault(err))
	}
	v := view.Of(t)
	return s.sendHolds(len(t.Holds), v.Hold, len(t.Waits), v.Waiter)
}

func (s *session) holdsOnHost(q *transport.Request) bool {
	l, err := s.node.LocksOn(s.ctx, q.OnHost)
	if err != nil {
		return s.refuse(fault(err))
	}
	l = s.cfg.Access.VisibleLocks(s.caller(q), l)
	if s.lapsed {
		l = api.Locks{Holds: slices.DeleteFunc(l.Holds, s.hides)}
	}
	return s.sendHolds(len(l.Holds), func(i int) api.Hold { return l.Holds[i] }, len(l.Waiters), func(i int) api.Waiter { return l.Waiters[i] })
}

// sendHolds describes one entry at a time, because a table may have millions.
func (s *session) sendHolds(holds int, hold func(int) api.Hold, waiters int, waiter func(int) api.Waiter) bool {
	ok := s.sendPaced(holds, func(i int) { s.out = transport.AppendHold(s.out, encode(hold(i))) }) &&
		s.sendPaced(waiters, func(i int) { s.out = transport.AppendWaiter(s.out, encode(waiter(i))) })
	if !ok {
		return false
	}
	s.out = transport.AppendHoldsEnd(s.out)
	return s.flush() == nil
}

// sendPaced sends the n elements that add appends to s.out, and reports whether the session goes on.
func (s *session) sendPaced(n int, add func(i int)) bool {
	return s.node.Listings().Each(s.ctx, n, func(i int) bool { add(i); return len(s.out) >= maxReply }, s.flush) == nil
}

// why answers WHY.
func (s *session) why(q *transport.Request) bool {
	if len(q.Locks) == 0 {
		return s.refuse(transport.Faultf(transport.WordBadRequest, "WHY names no lock"))
	}
	if s.flush() != nil {
		return false
	}
	if q.Holders {
		return s.holders(q.Locks[0])
	}
	why, err := s.node.Why(s.ctx, q.Locks[0], q.User)
	if err != nil {
		return s.refuse(fault(err))
	}
	if s.lapsed {
		why = s.ownPart(why, q.Fence)
	}
	if !s.caller(q).IsAdmin() {
		view.HideArguments(why)
	}
	view.HideDeadlock(why, func(locks []string) bool { return s.cfg.Access.MayLearn(s.caller(q), locks) })
	s.out = transport.AppendWhy(s.out, encode(why))
	return s.flush() == nil
}

// holders answers WHY with "holders 1". Each hold gets a line, because a pool's holds would not fit into one.
func (s *session) holders(lock string) bool {
	why, err := s.node.Holders(s.ctx, lock)
	if err != nil {
		return s.refuse(fault(err))
	}
	if s.lapsed {
		own := slices.DeleteFunc(why.Holders, func(h api.Holder) bool { return s.hides(h.Hold) })
		why = api.Why{Lock: why.Lock, Holds: len(own), Holders: own}
	}
	for _, h := range why.Holders {
		s.out = transport.AppendHold(s.out, encode(h.Hold))
		if !s.flushIfFull() {
			return false
		}
	}
	count := api.Why{Lock: why.Lock, Holds: why.Holds, Queue: why.Queue, Holders: []api.Holder{}, Waiters: []api.Waiter{}, Runs: []api.Run{}}
	s.out = transport.AppendWhy(s.out, encode(count))
	return s.flush() == nil
}

// encode returns an answer as JSON. The API types that it gets can always be encoded.
func encode(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}

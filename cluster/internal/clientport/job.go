package clientport

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

// timerLead is how much earlier than the session's timer a client's own timer may end a wait: it has started before
// the request was sent.
const timerLead = time.Second

// userOf returns the one user of a request.
func (s *session) userOf(q *transport.Request) string { return s.caller(q).UserFor(q.User) }

// withUser makes a request count for its user, whatever its owner says.
func (s *session) withUser(a fsm.Acquire, q *transport.Request) fsm.Acquire {
	user := s.userOf(q)
	if user != a.UserName() {
		a.User = user
	}
	return a
}

// endWait withdraws a waiter. If it is a run whose time limit has come, the cluster first notes that its job has failed.
func (s *session) endWait(h *sessionHold) {
	ctx, cancel := context.WithTimeout(s.ctx, cancelWait)
	defer cancel()
	q := &h.request
	isRun := q.Job.Reports || q.Record || q.Once != 0
	timeIsUp := !s.waitEnd.IsZero() && time.Until(s.waitEnd) <= timerLead
	if isRun && timeIsUp {
		_, _ = s.node.Submit(ctx, fsm.GiveUp{Ask: h.claim.Ask()}) // the withdrawal matters more, and follows anyway
	}
	h.claim.Withdraw(ctx)
}

package clientport

import (
	"context"
	"errors"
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

// takeCancel returns the answer to a CANCEL that has come for a waiting LOCK, or else nil.
func (s *session) takeCancel() *transport.Fault {
	switch {
	case s.proto < 2 || !s.in.TakeCancel():
		return nil
	case s.in.TimedOut():
		return errGaveUp
	}
	return errCancelled
}

// hasGivenUp reports whether a wait that ends with this answer has reached its time limit.
func (s *session) hasGivenUp(q *transport.Request, answer error) bool {
	var f *transport.Fault
	switch {
	case !errors.As(answer, &f):
		return false
	case f == errCancelled && q.Login == "": // a client of an earlier release does not say why it cancels
		return !s.waitEnd.IsZero() && time.Until(s.waitEnd) <= timerLead
	}
	return f == errGaveUp || f.Word == transport.WordTimeout
}

// endWait withdraws a request that gets this answer. If it is a run that has given up, the cluster first notes that
// its job has failed.
func (s *session) endWait(h *sessionHold, answer error) {
	ctx, cancel := context.WithTimeout(s.ctx, cancelWait)
	defer cancel()
	q := &h.request
	isRun := q.Job.Reports || q.Record || q.Once != 0
	if isRun && s.hasGivenUp(q, answer) {
		a := s.withUser(acquireCommand(q), q)
		_, _ = s.node.Submit(ctx, a.GiveUp(h.claim.Ask(), millis(time.Since(h.arrived)))) // the withdrawal matters more, and follows anyway
	}
	h.claim.Withdraw(ctx)
}

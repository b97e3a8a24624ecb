package stdio

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file has a try with a timeout, such as Java's tryLock(time): a busy lock is then no failure of the job.

// tryVariable has the value 1 if the --timeout of a --stdio call is that of a try. Like --try, such a call is no failed
// job if the lock stays busy, and it gets a free lock however short its time is.
const tryVariable = "LOCKER_TRY"

// A timedTry ends the wait of such a call. The cluster is not told of the limit, because it would record a failure.
type timedTry struct {
	limit time.Duration
	busy  chan struct{} // gets a value when a server has queued the request
}

// makeTry turns --timeout into the limit of a try. The servers get at least query.ShortestWait for their answer.
func (s *stdioCall) makeTry() {
	s.try = &timedTry{limit: s.Request.WaitLimit, busy: make(chan struct{}, 1)}
	s.Request.WaitLimit = max(s.Request.WaitLimit, query.ShortestWait)
}

// callerRequest returns the options for the Locker of --stdio.
func (s stdioCall) callerRequest(inLine chan<- int) locker.Options {
	o := s.Request
	place := o.Hooks.Place
	o.Hooks.Place = func(n int) {
		place(n)
		call.Offer(inLine, n)
	}
	o.Hooks.Waiting = func(owner string) {
		s.Crowd.NoteBusy(s.Request.Locks)
		s.session.emit(event{Event: "waiting", Holder: owner})
		if s.try != nil {
			call.Offer(s.try.busy, struct{}{})
		}
	}
	if s.try != nil {
		o.WaitLimit = 0
	}
	return o
}

// lock is l.Lock, with the limit of a timed try.
func (s stdioCall) lock(ctx context.Context, l *locker.Locker) error {
	if s.try == nil {
		return l.Lock(ctx)
	}
	ctx, stop := context.WithTimeoutCause(ctx, s.Request.WaitLimit, locker.ErrTimeout)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		_ = ctxtime.Sleep(ctx, s.try.limit) // the select looks at ctx
		select {
		case <-s.try.busy:
			cancel(locker.ErrTimeout)
		case <-ctx.Done():
		}
	}()
	return l.Lock(ctx)
}

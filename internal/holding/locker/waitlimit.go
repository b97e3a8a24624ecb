package locker

import (
	"context"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file ends the wait for a lock at Options.WaitLimit.

// newsLookPause is the time between two looks at the news of a wait that has passed its limit.
const newsLookPause = 250 * time.Millisecond

// errTimedOut is the cause for a run that gives up at its limit.
var errTimedOut = &Failure{Err: ErrTimeout, Status: timeoutStatus, Reason: "its time limit has ended the wait"}

// limitWait returns the context for the wait. The caller must call end.
func (a *attempt) limitWait(ctx context.Context) (_ context.Context, end func()) {
	o := &a.opts
	switch {
	case o.WaitLimit == 0 || o.Try:
		return ctx, func() {}
	case o.Once == 0 || !o.OutwaitsResult:
		a.until = time.Now().Add(o.WaitLimit)
		return context.WithDeadlineCause(ctx, a.until, ErrTimeout)
	}
	// The server gets no limit, because only the client knows of its wait across all connections.
	ctx, cancel := context.WithCancelCause(ctx)
	var timer sync.WaitGroup
	timer.Go(func() {
		err := ctxtime.Sleep(ctx, o.WaitLimit)
		for err == nil {
			a.awaitFreshNews(ctx)
			if !a.awaitsResult.Load() {
				cancel(errTimedOut)
			}
			err = ctxtime.Sleep(ctx, newsLookPause)
		}
	})
	return ctx, func() {
		cancel(nil)
		timer.Wait()
	}
}

// awaitFreshNews returns when the present news is replaced or overdue. The job's run may have begun since that news.
func (a *attempt) awaitFreshNews(ctx context.Context) {
	seen := a.news.Load()
	for seen != nil && seen == a.news.Load() && !hasPassed(seen.until) && ctx.Err() == nil {
		_ = ctxtime.Sleep(ctx, newsLookPause) // the loop's condition looks at ctx
	}
}

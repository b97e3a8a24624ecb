package main

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/job"
)

// unstartedTime is how long lockersh tries to get a hold under which to report a command that is not in PATH.
const unstartedTime = 5 * time.Second

// releaseUnstarted releases a lock whose command has not started. If the command itself is the cause, the
// cluster lists a failure. In no case does the hold count for --once.
func (s *settings) releaseUnstarted(l *client.Locker, cause error) {
	notTheCommand := errors.Is(cause, job.ErrGateEnded) || errors.Is(cause, job.ErrExpired) || errors.Is(cause, syscall.EAGAIN)
	if !errors.As(cause, new(*job.StartError)) || notTheCommand {
		release(l)
		return
	}
	if s.log != nil {
		s.log.begin(false)
		fmt.Fprintln(s.job.Output, "lockersh:", cause)
		s.log.report(l, releaseTime)
	}
	releaseBy(l, func(ctx context.Context) error { return l.FailToStart(ctx, uint8(job.StartCode(cause))) })
}

// reportUnstarted tells the cluster of a job with --once that has failed before it asked for its lock.
// It does not queue: a mistyped command must fail at once. With --try it does nothing, because the
// hosts that can run the job would give up while we hold the lock.
func (s *settings) reportUnstarted(cause error) {
	o := s.locker
	if o.Once == 0 || o.Try {
		return
	}
	o.Try, o.WaitLimit, o.Notice = true, 0, s.endingTime()
	l, err := client.New(o)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), unstartedTime)
	defer cancel()
	err = l.Lock(ctx)
	if err != nil {
		awaitWithdrawal(err)
		return
	}
	s.releaseUnstarted(l, cause)
}

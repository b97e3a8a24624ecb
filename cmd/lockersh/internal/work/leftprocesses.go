package work

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/transport"
)

// This file finds out how the process of --exec or --stdio has ended, and tells the cluster if its children still keep the lock.
//
// A hold that is kept by the processes of an ended command does not get the standing cut-short in these cases:
//
//   - The command has ended normally, and --wait-all waits for the remaining processes.
//   - The command has succeeded and left a container, and the job has --no-wait-all, or its engine does not answer.
//   - The command of a job with checkpoints has ended normally, and its runner waits for the remaining processes. With
//     --checkpoint, the hold gets a warning instead.
//   - A child keeps the hold of --stdio or a library through its descriptors, or the job uses --exec with --wait-all or
//     --no-wait-all, and the kernel is older than Linux 6.15. lockctl expect still fails for such a service.
//   - The job is one of those in the previous case, and its program catches the signal and exits normally.
//   - The job uses --exec or --stdio on a host without a node, and no lockersh process has survived the kill.

// cutShortPause comes before each try of noteCutShort. Most jobs end right after their process, and need no note.
const cutShortPause = 2 * time.Second

// NoteCutShort returns the keep.Frontend.WatchWork of --exec and --stdio. It tells the cluster if the process of the
// hold was killed, while other processes keep the lock. With terms.WaitSession, it does so after an ordinary end too.
func NoteCutShort(l *locker.Locker, pid int, exit *pidfd.Exit, terms holder.Terms) func(context.Context) {
	loss := l.LossOfHold()
	return func(ctx context.Context) {
		ended := exit.Await(ctx)
		if !ended {
			return
		}
		for {
			err := ctxtime.Sleep(ctx, cutShortPause)
			kind := fact.KeptCutShort
			if err == nil && WasKilled(exit) {
				kind = fact.KeptKilled
			} else if err != nil || !terms.WaitSession {
				return
			}
			status, known := exit.Status(ExitPatience)
			var result transport.Exit
			if known {
				result = keep.CommandResult(terms, status, loss() != nil)
			}
			err = l.KeptAfter(ctx, result, kind, fmt.Sprintf("processes that pid %d has left behind", pid))
			if !errors.Is(err, locker.ErrNoServer) {
				return
			}
		}
	}
}

// WasKilled reports whether the kernel tells that a signal has ended a process, in the sense of job.BySignal.
func WasKilled(exit *pidfd.Exit) bool {
	status, known := exit.WaitStatus(ExitPatience)
	return known && job.BySignal(status)
}

// ExitPatience is how long a release waits to learn how the process of its hold has ended.
const ExitPatience = 100 * time.Millisecond

// HasDied reports whether it is certain that a process has ended, and neither with status 0 nor with one of --success-status.
func HasDied(exit *pidfd.Exit, success holder.Statuses) bool {
	status, known := exit.Status(ExitPatience)
	return known && status != 0 && !success.Has(status)
}

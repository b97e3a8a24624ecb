package waitnews

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/settle"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// This file lets a waiter free the lock of a killed job on its own host, as after the restart of a pod. The waiter first
// syncs that job's NFS writes. Without a node, such a hold would wait for a person.
//
// On a host without a node, a waiting lockersh syncs the writes of a killed job with --files, and ends its hold, if all
// of the following are true:
//
//   - The servers have seen the job's end, and their --hangup-grace has passed.
//   - The waiter has the same user as the killed job, and runs on the same host, in any container.
//   - The process of the hold, such as the caller of --stdio, has ended too. The waiter can check this only in its own
//     pid namespace.
//   - The waiter sees all mounts that the killed job has named, with the same device numbers.
//   - On NFS, the file server has answered the waiter for two minutes without interruption. The waits for several
//     killed jobs run at the same time.
//
// The table records the moment at which a whole tie has closed and the grace has passed, and the waiter repeats it
// after its sync. The holder's return removes the record, so a sync from before the return ends nothing.

// syncAgainAfter follows a failed attempt. A mount may have been missing or stale only for a while.
const syncAgainAfter = time.Minute

// syncForKilledHolders runs during the wait for the lock. It sends no request until the server's news names such a hold.
func (s Reporter) syncForKilledHolders(ctx context.Context, l *locker.Locker) {
	type death struct{ fence, proof uint64 }
	host := settle.NewHost(ctx, settle.Helper)
	var attempts sync.WaitGroup // pods that have died together wait together
	defer attempts.Wait()
	latest := make(map[death]context.Context) // each ends when the next attempt is due
	for pause := time.Duration(0); ctxtime.Sleep(ctx, pause) == nil; pause = stuckEvery {
		holds, _ := l.Obstacles()
		for _, h := range holds {
			if h.Writes == nil || h.Writes.Gone == 0 {
				continue
			}
			key := death{h.Fence, h.Writes.Gone}
			previous, hasTried := latest[key]
			if hasTried && previous.Err() == nil {
				continue
			}
			attempt, end := context.WithCancel(ctx)
			latest[key] = attempt
			attempts.Go(func() {
				defer end()
				err := s.syncFor(attempt, host, l, h, hasTried)
				if err != nil && ctx.Err() == nil && !hasTried {
					h.Lock = transport.ToUTF8(h.Lock)
					outlet.Notice(s.Quiet, "waiting: %s is kept by the writes of a killed job, which lockersh cannot confirm: %s; %s",
						explain.Name(h.Lock), transport.Printable(err.Error()), explain.SyncAdvice(api.Hold(h)))
				}
				_ = ctxtime.Sleep(ctx, syncAgainAfter) // the loop's condition looks at ctx
			})
		}
	}
}

// syncFor returns nil if the hold has ended, or if its holder has returned.
func (s Reporter) syncFor(ctx context.Context, host *settle.Host, l *locker.Locker, h locker.HoldInfo, quiet bool) error {
	if h.Writes.Kernel != birth.KernelTag(pidprobe.Here()) {
		return errors.New("that job ran on another host")
	}
	if !quiet && callerLives(api.Hold(h)) {
		outlet.Notice(s.Quiet, "waiting: process %d has lost its lockersh, but may still write; it keeps %s until it ends", h.PID, transport.Printable(h.Lock))
	}
	for callerLives(api.Hold(h)) {
		err := ctxtime.Sleep(ctx, stuckEvery)
		if err != nil {
			return err
		}
	}
	err := host.AwaitForNode(ctx, explain.Facts(api.Hold(h)).Writes, func(least time.Duration) {
		text := "waiting: the last holder of " + transport.Printable(h.Lock) + " was killed; the lock moves when the file server has its writes"
		if least > 0 {
			text += ", and has answered without a break for " + explain.Duration(least.Milliseconds())
		}
		if !quiet {
			outlet.Notice(s.Quiet, "%s", text)
		}
	})
	for err == nil {
		answer := l.ConfirmWrites(ctx, h)
		switch {
		case answer == nil, errors.Is(answer, locker.ErrLost):
			return nil
		case !errors.Is(answer, locker.ErrNoServer):
			return answer
		}
		err = ctxtime.Sleep(ctx, stuckEvery)
	}
	return err
}

// callerLives reports whether the process of a hold is in this pid namespace, and is not known to have ended.
// The ties of --stdio show only the end of lockersh, while its hold names the caller.
func callerLives(h api.Hold) bool {
	born := birth.Parse(h.Birth)
	return born.In(pidprobe.Here()) && pidprobe.Check(pidprobe.Process{PID: h.PID, Start: born.Start}) != pidprobe.Dead
}

// waitAdvice ends the message of a call that has not waited, or not long enough to sync for h.
func waitAdvice(h *api.Hold) string {
	if h.Writes == nil || h.Writes.Kernel != birth.KernelTag(pidprobe.Here()) || h.Writes.Gone == 0 {
		return ""
	}
	if callerLives(*h) {
		return "; only its lockersh has ended, and its program still runs"
	}
	return "; a call with the job's user and mounts ends that hold by itself if it waits here, as with --timeout 5m"
}

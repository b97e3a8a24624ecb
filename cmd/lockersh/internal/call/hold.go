package call

import (
	"context"
	"os"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// This file has what every mode needs after the grant: the terms for package holder, and the release of an unused lock.

const (
	ReleaseTime = holder.ReleaseTime
	AnchorTime  = keep.AnchorTime
	// A signal from the terminal goes to our whole process group, but may reach lockersh later than
	// the other processes. signalLag is the longest delay that lockersh allows for.
	signalLag = 100 * time.Millisecond
)

// HolderTerms returns the options that the holder's rules depend on.
func (s *Call) HolderTerms() holder.Terms {
	t := holder.Terms{
		Lease: s.Request.Lease, Failover: s.Request.Failover,
		Success: s.Opt.Success,
		Grace:   s.Command.Grace, LostSignal: s.Command.LostSignal, WaitAll: s.Command.WaitAll, WaitSession: s.Command.WaitSession, AnyEnd: s.Command.AnyEnd,
		Flushes: s.Files.NeedFlush(), RunsOnce: s.Request.Once != 0, AcceptsLateWrites: s.Opt.AcceptLateWrites, FirstProcess: os.Getpid() == 1,
	}
	if s.Opt.Batch != nil {
		t.Checkpoints = holder.Checkpoints{
			Restores: s.Restores(), Wait: s.Opt.Batch.Wait, SavedStatus: 128 + int(batch.SaveAndEnd), NotHereStatus: batch.ExitNotHere,
		}
	}
	return t
}

// EndingTime returns how long the job may need to end after a break, or at the limit of --hold.
func (s *Call) EndingTime() time.Duration {
	return options.EndingTime(s.Command.Grace)
}

// Release releases a lock whose command has not started.
func Release(l *locker.Locker) { giveBack(l, 0) }

// giveBack is keep.GiveBack outside an attempt. If the release fails, it prints a message, but the exit
// status does not change.
func giveBack(l *locker.Locker, status int) {
	names := query.HeldNames(l)
	keep.GiveBack(context.Background(), l, status, func(t holder.Tell) { ReportUnreleased(names, t.Patience, t.Err) })
}

// ReleaseNew releases the hold, unless an earlier lockersh took it for the process. The parameter
// earlier lists the fences of the holds that the process had before this lockersh started.
func ReleaseNew(l *locker.Locker, earlier []uint64) {
	if slices.Contains(earlier, l.Fence()) {
		_ = l.Close() // this does not end the hold
		return
	}
	Release(l)
}

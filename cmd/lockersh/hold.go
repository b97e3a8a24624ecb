package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/request"
)

const (
	releaseTime = holder.ReleaseTime
	anchorTime  = keep.AnchorTime
	// A signal from the terminal goes to our whole process group, but may reach lockersh later than
	// the other processes. signalLag is the longest delay that lockersh allows for.
	signalLag = 100 * time.Millisecond
)

// holderTerms returns the options that the holder's rules depend on.
func (s *runState) holderTerms() holder.Terms {
	t := holder.Terms{
		Lease: s.locker.Lease, Failover: s.locker.Failover,
		Success: s.opt.Success,
		Grace:   s.job.Grace, LostSignal: s.job.LostSignal, WaitAll: s.job.WaitAll, WaitSession: s.job.WaitSession, AnyEnd: s.job.AnyEnd,
		Flushes: s.files.needFlush(), AcceptsLateWrites: s.opt.AcceptLateWrites, FirstProcess: os.Getpid() == 1,
	}
	if s.batch != nil {
		t.Checkpoints = holder.Checkpoints{
			Restores: s.batch.restores(), Wait: s.batch.Wait, SavedStatus: 128 + int(batch.SaveAndEnd), NotHereStatus: batch.ExitNotHere,
		}
	}
	return t
}

// endingTime returns how long the job may need to end after a break, or at the limit of --hold.
func (s *runState) endingTime() time.Duration {
	return options.EndingTime(s.job.Grace)
}

// jobFrontend returns what lockersh and the shepherd both do for the holder of a job.
func jobFrontend(l *client.Locker, j *work.Job, hook *lostHook, files jobFiles) keep.Frontend {
	names, log := heldNames(l), files.log
	files.seen = j.SeenWrites
	front := keep.Frontend{
		Tell:         func(t holder.Tell) { tellOfJob(t, names, l, j) },
		RunHook:      func(cause string) { hook.start(l, cause, j.CommandPID()) },
		ReportOutput: func(patience time.Duration) { log.report(l, patience) },
		Flush:        files.flushUnder(l),
		NoteRisk:     func(ctx context.Context, path string) { j.Warnings.NoteRisk(ctx, l, path) },
		NoteMounts:   func(ctx context.Context) { j.NoteMounts(ctx, l) },
		Errands:      []func(context.Context){j.Watch},
	}
	if !files.needFlush() { // otherwise the flush finds that out, and may take any time
		front.OutputLost = log.lacksOutput
	}
	return front
}

// notifyCancels returns a channel with copies of the signals that end a job's containers.
func notifyCancels() <-chan os.Signal {
	cancels := make(chan os.Signal, 1)
	for _, sig := range []os.Signal{syscall.SIGTERM, syscall.SIGINT} {
		if !signal.Ignored(sig) {
			signal.Notify(cancels, sig)
		}
	}
	return cancels
}

// newID returns a new mark (see job.Mark) for one hold. All processes of the command have it in
// their environment.
func newID() string {
	var id [16]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

// release releases a lock whose command has not started.
func release(l *client.Locker) { giveBack(l, 0) }

// giveBack is keep.GiveBack outside an attempt. If the release fails, it prints a message, but the exit
// status does not change.
func giveBack(l *client.Locker, status int) {
	names := heldNames(l)
	keep.GiveBack(context.Background(), l, status, func(t holder.Tell) { reportUnreleased(names, t.Patience, t.Err) })
}

// exitStatus returns the exit status for an error of package client.
func exitStatus(err error) int {
	run, runFailed := errors.AsType[*client.RunFailedError](err)
	switch {
	case runFailed:
		return int(run.Status)
	case err == nil:
		return 0
	case errors.Is(err, client.ErrLost), errors.Is(err, client.ErrStale), errors.Is(err, request.ErrGrantEnded):
		return exitLost
	case errors.Is(err, client.ErrReplaced):
		return exitReplaced
	case errors.Is(err, client.ErrCancelled):
		return exitCancelled
	case errors.Is(err, client.ErrDeadlock):
		return exitDeadlock
	case errors.Is(err, client.ErrBusy), errors.Is(err, client.ErrTimeout):
		return exitTempFail
	case errors.Is(err, client.ErrNoServer), errors.Is(err, client.ErrRefused), errors.Is(err, client.ErrUnsupported):
		return exitUnavailable
	}
	return exitInternal
}

// environment returns the variables that describe the lock to the command, as changes to our own
// environment. The parameter pid is the process of the hold.
func (s *runState) environment(l *client.Locker, id string, pid int) []string {
	changes := append(s.grantVariables(l.Grant()), holdsVariable+"="+s.holdsValue(l, pid), job.Mark(id))
	changes = append(changes, s.ticketVariables(l)...)
	if s.batch.restores() {
		changes = append(changes, fencefile.Variable+"="+batch.FencePath(s.batch.Lock))
	}
	return changes
}

// lockVariables returns LOCKER_LOCK, LOCKER_FENCE and any slots as changes to the environment. If there is
// no fence, the second change is the name without "=". Such a change unsets the variable.
func lockVariables(g client.Grant) []string {
	changes := []string{"LOCKER_LOCK=" + strings.Join(g.Locks, ":"), "LOCKER_FENCE"}
	if g.Fence != 0 {
		changes[1] += "=" + strconv.FormatUint(g.Fence, 10)
	}
	return append(changes, slotVariables(g)...)
}

// writeFence writes the fence to a descriptor that the command inherits. It uses no os.File,
// because an os.File closes its descriptor when it is garbage collected.
func writeFence(fd int, fence uint64) error {
	if fd < 0 {
		return nil
	}
	err := writeAll(fd, fmt.Appendln(nil, fence))
	if err != nil {
		return fmt.Errorf("cannot write the fence to descriptor %d: %w", fd, err)
	}
	return nil
}

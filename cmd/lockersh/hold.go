package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

const (
	// releaseTime is how long lockersh tries to release the lock after the command has ended.
	// If it fails, the cluster releases the lock when it notices the end of the process.
	releaseTime = 10 * time.Second
	// anchorTime is how long lockersh waits for the node on this host to give it an anchor: see
	// takeAnchor.
	anchorTime = 5 * time.Second
	// A signal from the terminal goes to our whole process group, but may reach lockersh later than
	// the other processes. signalLag is the longest delay that lockersh allows for.
	signalLag = 100 * time.Millisecond
	// A signal that kills the command may kill its other processes a little later. dyingTime is how
	// long lockersh waits for them to die, before it reports them as left running.
	dyingTime = 100 * time.Millisecond

	// remainInterval is the pause between two checks for processes that a killed command has
	// left running.
	remainInterval = 50 * time.Millisecond
)

// lockedCommand is a command with its lock.
type lockedCommand struct {
	*settings
	signals <-chan os.Signal
	guard   *guard
	onLost  *lostHook
	job     *job.Job
	lock    *client.Locker
	anchor  *os.File
	loss    *client.Loss // how the lock was lost, if watch has seen that
	undo    []func()     // functions to call if the command cannot start, the last one first

	guardGone bool // watch has seen the end of the guard, and has told the user
}

// runAsChild takes the lock for the command's process, runs the command and releases the lock. Like
// lockForProcess and runInPlace, it returns the exit status of lockersh.
func runAsChild(s *settings) (code int, err error) {
	h := &lockedCommand{settings: s}
	defer func() { h.guard.dismiss() }()
	if code, err := h.start(); err != nil {
		code, err = h.explainStart(code, err)
		for _, f := range slices.Backward(h.undo) {
			f()
		}
		return code, err
	}
	if h.anchor != nil {
		// Our copy of the anchor stays open until we have released the lock. Otherwise the
		// node could notice the end of the command first, and end the hold before lockersh
		// releases it.
		defer h.anchor.Close()
	}
	h.batch.startSignals()
	h.watch()
	exit := h.explainExit(h.job.Wait())
	if h.batch != nil && exit.Signaled {
		// The job's process is a runner, which has started the command (see batchCommand). The
		// signal may have killed only the runner, so kill the command too.
		if h.guard != nil {
			h.guard.killCommand()
		} else if left := job.KillBelow(); left > 0 {
			fmt.Fprintf(os.Stderr, "lockersh: %d processes of the command cannot be killed\n", left)
		}
	}
	code = h.finish(exit)
	h.onLost.wait(h.settings.job.Signals)
	return h.batch.status(code), nil
}

// start prepares the command, takes the lock and lets the command run. On failure, code is the exit
// status of lockersh, unless err has a status of its own: see the function failed.
func (h *lockedCommand) start() (code int, err error) {
	if code, err = prepareBatch(h.settings); err != nil {
		return code, err
	}
	h.signals = h.batch.notify(h.settings)
	id := newID()
	if h.guard, err = startGuard(h.settings, id); err != nil {
		return exitInternal, err
	}
	if h.onLost, err = prepareLostHook(h.onLostRun); err != nil {
		return exitInternal, err
	}
	if h.job, err = job.Prepare(h.settings.job); err != nil {
		return job.StartCode(err), err
	}
	h.undo = append(h.undo, h.job.Abandon)
	h.locker.PID = h.job.PID()
	if h.settings.job.WaitAll || h.locker.Retry {
		// The hold has to outlast the command. With --wait-all, it lasts until the command's
		// descendants have ended. With --once-retry, it lasts until the cluster has the command's
		// exit status. So tie the hold to the lockersh process, which ends last.
		h.locker.PID = os.Getpid()
	}
	if h.lock, err = client.New(h.locker); err != nil {
		return exitUsage, misuse{err}
	}
	if code, err := h.awaitLock(h.lock, h.signals, h.job.Done(), nil); err != nil {
		return code, err
	}
	undoGrant := sync.OnceFunc(func() { release(h.lock) })
	h.undo = append(h.undo, undoGrant)
	if err := writeFence(h.fenceFD, h.lock.Fence()); err != nil {
		return exitInternal, err
	}
	if h.batch == nil {
		h.anchor = takeAnchor(h.lock)
	}
	if h.guard != nil && h.anchor == nil {
		bare, err := withoutAutounlock(h.settings, h.lock)
		if err != nil {
			return exitStatus(err), err
		}
		h.lock = bare
	}
	if err := h.guard.watch(h.job.PID(), h.anchor, h.lock.Grant().Since+h.locker.Lease, h.batch.mark()); err != nil {
		return exitInternal, err
	}
	// Without an anchor, the hold ends with the command's process, and then counts as a run for
	// --once. So a failed start must undo the grant before that process ends.
	if err := h.job.OpenOrUndo(h.environment(h.lock, id, h.job.PID()), h.anchor, undoGrant); err != nil {
		sig := job.StartSignal(err)
		if sig == 0 && errors.Is(err, job.ErrGateEnded) {
			sig = delayedSignal(h.signals)
		}
		if sig != 0 {
			return 0, signalled(sig)
		}
		return job.StartCode(err), err
	}
	return 0, nil
}

// takeAnchor gets an anchor: a file that keeps the lock while any process has it open. It returns
// nil if that fails, for example because there is no node on this host. Without an anchor, the lock
// ends with the command's own process.
func takeAnchor(l *client.Locker) *os.File {
	ctx, cancel := context.WithTimeout(context.Background(), anchorTime)
	defer cancel()
	anchor, err := l.Anchor(ctx)
	if err != nil {
		return nil
	}
	return anchor
}

// withoutAutounlock requests the same hold again, this time without Autounlock. After that, only
// the lease or a release ends the hold. This is needed if there is a guard but no anchor. With
// Autounlock, the lock would be free as soon as the guard had killed the command's process, although
// the guard might still be killing the command's descendants.
func withoutAutounlock(s *settings, l *client.Locker) (*client.Locker, error) {
	o := s.locker
	o.Autounlock, o.Try = false, true
	o.User, o.Request = l.User(), l.Grant().ID
	o.Locks = l.LockNames()
	o.All = len(o.Locks) > 1
	// The client sleeps at most 2*ConnectDelay between two tries. Eight tries have seven such sleeps,
	// which together take at most 14/16 of the lease.
	o.ConnectTries, o.ConnectDelay = 8, o.Lease/16
	ctx, cancel := context.WithTimeoutCause(context.Background(), o.Lease,
		fmt.Errorf("%w has answered since the grant, and the lease of %v is over", client.ErrNoServer, o.Lease))
	defer cancel()
	bare, err := client.Acquire(ctx, o)
	if errors.Is(err, client.ErrBusy) || errors.Is(err, client.ErrSkipped) {
		err = client.ErrLost
	}
	if err != nil {
		return nil, err
	}
	if bare.Fence() != l.Fence() {
		release(bare)
		return nil, client.ErrLost
	}
	_ = l.Close() // this does not end the hold
	return bare, nil
}

// watch waits until the command ends. When the lock is lost, watch ends the command.
func (h *lockedCommand) watch() {
	lost, gone := h.lock.Lost(), h.guard.gone()
	for {
		select {
		case <-h.job.Done():
			return
		case loss := <-lost:
			lost, h.loss = nil, &loss
			if loss.Cause == client.CauseProcess && !h.settings.job.WaitAll {
				// The cluster has learned of the command's end before lockersh did.
				break
			}
			h.reportLoss(loss)
			h.endCommand()
		case <-gone:
			gone, h.guardGone = nil, true
			if h.guard.expired() {
				fmt.Fprintln(os.Stderr, "lockersh:", h.leaseOver())
			} else {
				fmt.Fprintln(os.Stderr, "lockersh: the guard was killed; ending the command, because only the guard can enforce the lease if lockersh hangs")
			}
			h.onLost.start(lostVariables(h.lock, client.CauseLease, h.job.PID()))
			h.endCommand()
		}
	}
}

// endCommand ends the command after a loss. With --checkpoint, the runner (see batchCommand) first
// gets SIGTERM, whatever --on-lost says, because to the runner SIGTERM means that the lock is lost.
// Otherwise the runner would take the command's exit for the normal end of the job, and would
// remove the checkpoints.
func (h *lockedCommand) endCommand() {
	if h.batch.mark() != "" && h.settings.job.LostSignal != syscall.SIGTERM {
		select {
		case <-h.job.Ended():
		default:
			tellRunnersOfLoss(h.job.PID())
		}
	}
	h.job.Lost()
}

// reportLoss tells the user that the command has to end, and starts the command of --on-lost-run.
//
// It does neither if the job was saved to disk: the job keeps its lock, and continues later from
// its checkpoint. The caller must still end the processes that run here. Normally the program that
// made the checkpoint ends them, but that program may have been killed first.
func (h *lockedCommand) reportLoss(loss client.Loss) {
	if loss.Cause != client.CauseSuspended {
		fmt.Fprintf(os.Stderr, "lockersh: lost the lock %s: %v; ending the command\n", h.shownNames(), loss)
		h.onLost.start(lostVariables(h.lock, loss.Cause, h.job.PID()))
	}
}

// finish releases the lock after the command. A signal may have killed the command and left some
// of its processes running. With a guard, finish kills these processes first. Without a guard, it
// waits for them or leaves the lock to them: see awaitRemaining.
func (h *lockedCommand) finish(exit job.Exit) int {
	suspended, status := false, exit.Code
	if exit.Lost {
		status = exitLost
	}
	switch {
	case exit.Remains > 0 && h.guard != nil:
		// lockersh is about to exit, so the lease will no longer be renewed. Have the guard kill
		// the remaining processes.
		h.guard.killCommand()
		suspended = endRun(h.lock, status)
	case exit.Remains > 0:
		if h.awaitRemaining(exit.Remains, status) {
			exit.Lost, exit.Left = true, h.job.EndRemaining()
			suspended = endRun(h.lock, exitLost)
		}
	default:
		suspended = endRun(h.lock, status)
	}
	switch {
	case exit.Left > 0:
		fmt.Fprintf(os.Stderr, "lockersh: %d processes of the command cannot be killed\n", exit.Left)
		return exitLost
	case suspended:
		fmt.Fprintf(os.Stderr, "lockersh: the command was saved to disk, and the lock %s is kept for it: see lockctl locks\n", h.shownNames())
		return exitSuspended
	case exit.Lost:
		return exitLost
	case exit.Interrupted:
		h.guard.dismiss()
		job.Interrupt()
	}
	return exit.Code
}

// awaitRemaining keeps the lock for the processes that a killed command has left running. If all
// of them have the anchor open, it returns without waiting, because the anchor keeps the lock
// until they end. Otherwise it waits until they have ended, a signal comes, or the lock is lost.
// After a loss, the result says whether the caller must end these processes.
func (h *lockedCommand) awaitRemaining(remain, status int) (mustEnd bool) {
	for until := time.Now().Add(dyingTime); time.Now().Before(until); time.Sleep(time.Millisecond) {
		if remain, _ = job.Remaining(h.anchor); remain == 0 {
			endRun(h.lock, status)
			return false
		}
	}
	if h.loss != nil {
		return h.endsRemaining(*h.loss)
	}
	fmt.Fprintf(os.Stderr, "lockersh: the command was killed, but %d of the processes that it started still run; the lock %s lasts until they have ended\n",
		remain, h.shownNames())
	ticker := time.NewTicker(remainInterval)
	defer ticker.Stop()
	for {
		all, withoutAnchor := job.Remaining(h.anchor)
		switch {
		case all == 0:
			endRun(h.lock, status)
			return false
		case withoutAnchor == 0:
			_ = h.lock.Close() // this does not end the hold
			return false
		}
		select {
		case <-ticker.C:
			h.job.StopWithRemaining()
		case loss := <-h.lock.Lost():
			if loss.Cause != client.CauseProcess {
				h.reportLoss(loss)
			}
			return h.endsRemaining(loss)
		case <-h.settings.job.Signals:
			_ = h.lock.Close()
			return false
		}
	}
}

// endsRemaining reports whether lockersh, after a loss, must end the processes that a killed
// command has left running. It must, unless the cause is CauseProcess. That cause is expected
// without an anchor, where the lock ends with the command's own process. The other processes then
// keep running, and endsRemaining only warns the user.
func (h *lockedCommand) endsRemaining(loss client.Loss) bool {
	if loss.Cause == client.CauseProcess {
		fmt.Fprintf(os.Stderr, "lockersh: the lock %s has ended with the command's own process, and the processes that it started run without it; --wait-all keeps the lock for them\n", h.shownNames())
	}
	return loss.Cause != client.CauseProcess
}

// newID returns a new mark (see job.Mark) for one hold. All processes of the command have it in
// their environment.
func newID() string {
	var id [16]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

// release releases a lock whose command has not started.
func release(l *client.Locker) { releaseBy(l, l.Undo) }

// endRun releases the lock after the command, and reports the command's exit status. If the
// command was saved to disk, the lock is kept for it, and suspended is true.
func endRun(l *client.Locker, status int) (suspended bool) {
	return releaseBy(l, func(ctx context.Context) error { return l.Finish(ctx, uint8(status)) })
}

// releaseBy calls unlock with a timeout. If the release fails, it prints a message, but the exit
// status does not change. The cluster then ends the hold later, when the command, this process or
// the lease has ended.
func releaseBy(l *client.Locker, unlock func(context.Context) error) (suspended bool) {
	ctx, cancel := context.WithTimeout(context.Background(), releaseTime)
	defer cancel()
	names := transport.Printable(strings.Join(l.LockNames(), ":"))
	err := unlock(ctx)
	if err != nil && !errors.Is(err, client.ErrLost) && !errors.Is(err, client.ErrUncertain) {
		fmt.Fprintf(os.Stderr, "lockersh: cannot release the lock %s: %v; the cluster will release it when it notices the end of the command or of the lease\n", names, err)
	}
	return errors.Is(err, client.ErrSuspended)
}

// exitStatus returns the exit status for an error of package client.
func exitStatus(err error) int {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, client.ErrLost):
		return exitLost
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
// environment. The parameter pid is the command's process.
func (s *settings) environment(l *client.Locker, id string, pid int) []string {
	changes := append(lockVariables(l.LockNames(), l.Fence()), holdsVariable+"="+s.holdsValue(l, pid))
	if mark := s.batch.mark(); mark != "" {
		return append(changes, job.Mark(id, mark), fencefile.Variable+"="+fencefile.Path(s.batch.Lock))
	}
	return append(changes, job.Mark(id))
}

// lockVariables returns LOCKER_LOCK and LOCKER_FENCE as changes to the environment. If there is
// no fence, the second change is the name without "=". Such a change unsets the variable.
func lockVariables(locks []string, fence uint64) []string {
	changes := []string{"LOCKER_LOCK=" + strings.Join(locks, ":"), "LOCKER_FENCE"}
	if fence != 0 {
		changes[1] += "=" + strconv.FormatUint(fence, 10)
	}
	return changes
}

// writeFence writes the fence to a descriptor that the command inherits. It uses no os.File,
// because an os.File closes its descriptor when it is garbage collected.
func writeFence(fd int, fence uint64) error {
	if fd < 0 {
		return nil
	}
	text := strconv.AppendUint(nil, fence, 10)
	text = append(text, '\n')
	for len(text) > 0 {
		n, err := syscall.Write(fd, text)
		if err == syscall.EINTR {
			continue
		}
		if err != nil {
			return fmt.Errorf("cannot write the fence to descriptor %d: %w", fd, err)
		}
		text = text[n:]
	}
	return nil
}

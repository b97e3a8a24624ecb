package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/internal/tie"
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
	// killTime is how long the next holder waits after --grace, for SIGKILL to work and for our release.
	killTime = 10 * time.Second
)

// runAsChild takes the lock for the command's shepherd, runs the command and releases the lock. Like
// lockForProcess and runInPlace, it returns the exit status of lockersh.
func runAsChild(s *settings) (code int, err error) {
	if code, err = prepareBatch(s); err != nil {
		return code, err
	}
	var current atomic.Pointer[lockedJob]
	signals := s.batch.notify(s, func() bool { return current.Load().paused.Load() })
	for first := client.Clock(); ; s.locker.Seniority = client.Clock() - first {
		r := &lockedJob{commonFence: s.commonFence, patience: releaseTime, grace: s.job.Grace, lostSignal: s.job.LostSignal, anyEnd: s.job.AnyEnd, onLost: lostHook{command: s.onLostRun}}
		current.Store(r)
		began := time.Now()
		code, err = r.run(s, signals)
		if err == nil && s.batch.notHere(code) && !r.cancelled {
			if code, err = s.standAside(time.Since(began), signals); code != 0 || err != nil {
				return code, err
			}
			continue
		}
		if err != nil || !r.waitsAgain(s, code) {
			return code, err
		}
		s.notice("the command has given way, and waits for the lock %s again", s.shownNames())
	}
}

// run runs the command under one hold.
func (r *lockedJob) run(s *settings, signals <-chan os.Signal) (code int, err error) {
	r.saveToGiveWay(s)
	r.batch = s.batch
	s.job.Shepherd = true
	if s.locker.Failover > 0 {
		s.job.Pause = func(paused bool) {
			r.paused.Store(paused)
			s.reportPause(r.job, r.containers, paused)
		}
	}
	if err := checkTree(); err != nil {
		s.notice("a killed command's processes may outlast the lock, and the lock cannot fail over, because %v", err)
	}
	if r.job, err = job.Prepare(s.job); err != nil {
		s.reportUnstarted(err)
		return job.StartCode(err), err
	}
	r.containers, err = s.startRelay(r.job)
	if err != nil {
		r.job.Abandon()
		return exitUnavailable, err
	}
	if code, err := r.takeLock(s, signals); err != nil {
		r.job.Abandon()
		return code, err
	}
	// If the shepherd is killed, our copy of the anchor keeps the hold until we have released it.
	defer func() { _ = r.anchor.Close() }()
	hasJob.Store(true)
	r.cancels, r.fence = notifyCancels(), r.lock.Fence()
	if code, err := r.start(s, signals); err != nil {
		return code, err
	}
	stopSignals := s.batch.startSignals()
	defer stopSignals()
	r.warn = func() { s.batch.warnOfLoss(r.job, s.job.LostSignal) }
	exit := r.keep()
	if exit.Interrupted {
		flushMessages()
		job.Interrupt()
	}
	r.onLost.wait(s.job.Signals)
	return s.batch.status(exit.Code), nil
}

// takeLock waits for the lock. On failure, code is the exit status of lockersh, unless err has a
// status of its own: see the function failed.
func (r *lockedJob) takeLock(s *settings, signals <-chan os.Signal) (code int, err error) {
	o := &s.locker
	if o.PID = r.job.PID(); o.PID == r.job.CommandPID() {
		o.PID = os.Getpid() // this system has no shepherds, and the hold must outlast the command
	}
	o.Notice = s.endingTime()
	setDeadlineHooks(o, r.job, r.containers)
	if os.Getpid() == 1 && r.containers == nil { // an engine's containers would outlive this one
		tie.DeclareSole()
	}
	if r.lock, err = client.New(*o); err != nil {
		return exitUsage, misuse{err}
	}
	if code, err := s.awaitLock(r.lock, signals, r.job.Done(), nil); err != nil {
		return code, err
	}
	if term := max(o.Lease, o.Failover); term > 0 {
		o.Hooks.Renewed(r.lock.Grant().Since + term)
	}
	r.log = s.log
	r.log.begin(s.batch != nil)
	will := s.describe(r.lock, o.PID)
	if r.containers != nil {
		r.containers.follow(will.Ref)
		will.Docker = &r.containers.Setup
	}
	r.job.Bequeath(will.encode())
	if err := writeFence(s.fenceFD, s.jobFence(r.lock.Fence())); err != nil {
		release(r.lock)
		return exitInternal, err
	}
	if r.anchor = takeAnchor(context.Background(), r.lock); o.Lease == 0 && (r.anchor == nil || o.Retry) {
		will.MustRelease, r.mustRelease = true, true
		r.job.Bequeath(will.encode())
	}
	return 0, nil
}

// endingTime returns how long the job may need to end after a break, or at the limit of --hold.
func (s *settings) endingTime() time.Duration {
	return min(s.job.Grace, transport.MaxNotice) + killTime
}

// start lets the command run. If that fails, the grant does not count as a run for --once.
func (r *lockedJob) start(s *settings, signals <-chan os.Signal) (code int, err error) {
	inherited := r.anchor
	changes := append(s.environment(r.lock, newID(), r.job.PID()), r.containers.environment()...)
	if s.batch != nil {
		inherited = nil // CRIU cannot save the connection
	}
	if s.batch.restores() {
		var change string
		inherited, change, err = r.openWarnings()
		if err != nil {
			r.job.Abandon()
			release(r.lock)
			return exitInternal, fmt.Errorf("cannot make a socket for %s: %w", batch.Program, err)
		}
		defer inherited.Close()
		changes = append(changes, change)
	}
	var once sync.Once
	undo := func(cause error) { once.Do(func() { s.releaseUnstarted(r.lock, cause) }) }
	err = r.job.OpenOrReport(changes, inherited, undo)
	if err == nil {
		return 0, nil
	}
	undo(err)
	sig := job.StartSignal(err)
	if sig == 0 && errors.Is(err, job.ErrGateEnded) {
		sig = delayedSignal(signals)
	}
	switch {
	case sig != 0:
		return 0, signalled(sig)
	case errors.Is(err, job.ErrExpired):
		return exitLost, fmt.Errorf("the command was not started, because no server had renewed the hold of %s in time", s.shownNames())
	}
	return job.StartCode(err), err
}

// takeAnchor gets an anchor: a file that keeps the lock while any process has it open. It returns
// nil if that fails, for example because there is no node on this host. Without an anchor, the lock
// ends with the process that it is tied to.
func takeAnchor(ctx context.Context, l *client.Locker) *os.File {
	ctx, cancel := context.WithTimeout(ctx, anchorTime)
	defer cancel()
	anchor, err := l.Anchor(ctx)
	if err != nil {
		return nil
	}
	return anchor
}

// newID returns a new mark (see job.Mark) for one hold. All processes of the command have it in
// their environment.
func newID() string {
	var id [16]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

// release releases a lock whose command has not started.
func release(l *client.Locker) { _ = releaseBy(l, releaseTime, l.Undo) }

// releaseBy calls unlock with a timeout. If the release fails, it prints a message, but the exit
// status does not change. The cluster then ends the hold later, when the command, this process or
// the lease has ended.
func releaseBy(l *client.Locker, timeout time.Duration, unlock func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	names := transport.Printable(strings.Join(l.LockNames(), ":"))
	err := unlock(ctx)
	if isReleased(err) {
		return err
	}
	cause := err.Error()
	if errors.Is(err, context.DeadlineExceeded) {
		cause = "no lock server has answered within " + timeout.String()
	}
	fmt.Fprintf(stderr, "lockersh: cannot release the lock %s: %s; the cluster will release it when it notices the end of the command or of the lease\n", names, cause)
	return err
}

// isReleased reports whether the result of a release means that the hold has ended.
func isReleased(err error) bool {
	return err == nil || errors.Is(err, client.ErrLost) || errors.Is(err, client.ErrUncertain)
}

// exitStatus returns the exit status for an error of package client.
func exitStatus(err error) int {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, client.ErrLost), errors.Is(err, client.ErrStale):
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
func (s *settings) environment(l *client.Locker, id string, pid int) []string {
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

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
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/internal/keep"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/tie"
	"github.com/lockerd/lockerd/job"
)

const (
	releaseTime = holder.ReleaseTime
	anchorTime  = keep.AnchorTime
	// A signal from the terminal goes to our whole process group, but may reach lockersh later than
	// the other processes. signalLag is the longest delay that lockersh allows for.
	signalLag = 100 * time.Millisecond
)

// An attempt is one request for the lock, and the run of the command under its hold. A job with
// --checkpoint may need several.
type attempt struct {
	runState // a copy, so that nothing of one attempt reaches the next

	work  keep.Job
	terms holder.Terms
	hold  *keep.Hold  // nil until the grant
	exit  holder.Exit // the zero value until the job has ended

	cancels <-chan os.Signal // see notifyCancels
	giveWay chan client.Loss // nil unless the job is saved to give way
	reports *runnerReports   // nil without --checkpoint
	fence   uint64
}

// runAsChild takes the lock for the command's shepherd, runs the command and releases the lock. Like
// lockForProcess and runInPlace, it returns the exit status of lockersh.
func runAsChild(s *runState) (code int, err error) {
	if code, err = prepareBatch(s); err != nil {
		return code, err
	}
	var current atomic.Pointer[attempt]
	signals := s.batch.notify(s, func() bool { return current.Load().work.Paused.Load() })
	err = s.adoptSiteFailover(signals)
	if err != nil {
		return exitStatus(err), err
	}
	shortages, shepherdRefused := 0, false
	for first := client.Clock(); ; s.locker.Seniority = client.Clock() - first {
		a := s.newAttempt()
		current.Store(a)
		began := time.Now()
		code, err = a.run(signals)
		if shepherdRefused && errors.Is(err, client.ErrSkipped) { // the run that counts may be our own hold
			return exitNoTasks, errNoTasks
		}
		if a.waitsForTasks(err) {
			shepherdRefused = shepherdRefused || a.shepherdLackedThread()
			a.work.Containers.Order(docker.Order{Close: true})
			code, err = s.awaitTasks(time.Since(began), shortages, signals)
			if err != nil {
				return code, err
			}
			shortages++
			continue
		}
		if err == nil && a.mustWait(code) && !a.exit.Cancelled {
			if code, err = s.standAside(time.Since(began), signals); code != 0 || err != nil {
				return code, err
			}
			continue
		}
		if err != nil || !a.waitsAgain(code) {
			return code, err
		}
		s.notice("the command has given way, and waits for the lock %s again", s.shownNames())
	}
}

// holderTerms returns the options that the holder's rules depend on.
func (s *runState) holderTerms() holder.Terms {
	t := holder.Terms{
		Lease: s.locker.Lease, Failover: s.locker.Failover,
		Grace: s.job.Grace, LostSignal: s.job.LostSignal, WaitAll: s.job.WaitAll, AnyEnd: s.job.AnyEnd,
	}
	if s.batch != nil {
		t.Checkpoints = holder.Checkpoints{Restores: s.batch.restores(), Wait: s.batch.Wait, SavedStatus: 128 + int(batch.SaveAndEnd)}
	}
	return t
}

// run prepares the job, waits for the lock, starts the command, and keeps the lock for it.
func (a *attempt) run(signals <-chan os.Signal) (code int, err error) {
	code, err = a.prepare()
	if err != nil {
		return code, err
	}
	code, err = a.takeLock(signals)
	if err != nil {
		a.work.Processes.Abandon()
		return code, err
	}
	defer a.hold.CloseAnchor()
	hasJob.Store(true)
	a.cancels, a.fence = notifyCancels(), a.hold.Lock.Fence()
	code, err = a.start(signals)
	defer a.reports.close()
	if err != nil {
		return code, err
	}
	stopSignals := a.batch.startSignals()
	defer stopSignals()
	hook := &lostHook{command: a.onLostRun(), commonFence: a.commonFence}
	a.exit = keep.Run(holder.ForCommand(a.terms, a.hold.Anchored()), a.hold, &a.work, a.frontend(hook))
	if a.exit.Interrupted {
		flushMessages()
		job.Interrupt()
	}
	hook.wait(a.job.Signals)
	return a.batch.status(a.exit.Status), nil
}

// prepare starts the shepherd, and checks that the helpers of --log and --docker can start later.
func (a *attempt) prepare() (code int, err error) {
	a.job.Shepherd, a.job.Dormant = true, !a.locker.Try
	if a.locker.Failover > 0 {
		a.job.Pause = func(paused bool) {
			a.work.Paused.Store(paused)
			a.reportPause(&a.work, paused)
		}
	}
	err = checkTree()
	if err != nil {
		a.notice("a killed command's processes may outlast the lock, and the lock cannot fail over, because %v", err)
	}
	a.work.Processes, err = job.Prepare(a.job)
	if errors.Is(err, syscall.EAGAIN) {
		return exitNoTasks, errNoTasks
	}
	if err != nil {
		a.reportUnstarted(err)
		return job.StartCode(err), err
	}
	a.work.Containers, err = a.planRelay(a.work.Processes)
	if err != nil {
		a.work.Processes.Abandon()
		return exitUnavailable, err
	}
	if !a.helpersHaveRoom() {
		a.work.Processes.Abandon()
		a.work.Processes = nil // see waitsForTasks
		return exitNoTasks, errNoTasks
	}
	return 0, nil
}

// takeLock waits for the lock. On failure, code is the exit status of lockersh, unless err has a
// status of its own: see the function failed.
func (a *attempt) takeLock(signals <-chan os.Signal) (code int, err error) {
	o, processes, containers := &a.locker, a.work.Processes, a.work.Containers
	if o.PID = processes.PID(); o.PID == processes.CommandPID() {
		o.PID = os.Getpid() // this system has no shepherds, and the hold must outlast the command
	}
	o.Notice = a.endingTime()
	o.Hooks.Soon = func() { _, _ = a.wake() } // after the grant, a failure counts
	a.saveToGiveWay()
	granted := a.work.FollowRenewals(a.terms, &o.Hooks)
	if os.Getpid() == 1 && containers == nil { // an engine's containers would outlive this one
		tie.DeclareSole()
	}
	l, err := client.New(*o)
	if err != nil {
		return exitUsage, misuse{err}
	}
	code, err = a.awaitLock(l, signals, processes.Done(), nil)
	if errors.Is(err, errShepherdEnded) && a.shepherdLackedThread() {
		return exitNoTasks, errNoTasks
	}
	if err != nil {
		return code, err
	}
	code, err = a.wake()
	if err != nil {
		release(l)
		return code, err
	}
	granted(l.Grant().Since)
	a.log.begin(a.batch != nil)
	will := a.describe(l, o.PID)
	if containers != nil {
		containers.Follow(will.Ref)
		will.Docker = &containers.Setup
	}
	processes.Bequeath(will.encode())
	err = writeFence(a.opt.FenceFD, a.jobFence(l.Fence()))
	if err != nil {
		release(l)
		return exitInternal, err
	}
	a.hold = keep.NewHold(l)
	if a.terms.NeedRelease(a.hold.Anchored(), o.Retry) {
		a.terms.MustRelease, will.MustRelease = true, true
		processes.Bequeath(will.encode())
	}
	return 0, nil
}

// endingTime returns how long the job may need to end after a break, or at the limit of --hold.
func (s *runState) endingTime() time.Duration {
	return options.EndingTime(s.job.Grace)
}

// start lets the command run. If that fails, the grant does not count as a run for --once.
func (a *attempt) start(signals <-chan os.Signal) (code int, err error) {
	l, processes, inherited := a.hold.Lock, a.work.Processes, a.hold.Anchor
	changes := append(a.environment(l, newID(), processes.PID()), a.work.Containers.Environment()...)
	if a.batch != nil {
		inherited = nil // CRIU cannot save the connection
	}
	if a.batch.restores() {
		var change string
		a.reports, inherited, change, err = openReports()
		if err != nil {
			processes.Abandon()
			release(l)
			return exitInternal, fmt.Errorf("cannot make a socket for %s: %w", batch.Program, err)
		}
		defer inherited.Close()
		changes = append(changes, change)
	}
	var once sync.Once
	undo := func(cause error) { once.Do(func() { a.releaseUnstarted(l, cause) }) }
	err = processes.OpenOrReport(changes, inherited, undo)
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
	case errors.Is(err, syscall.EAGAIN):
		return exitNoTasks, errNoTasks
	case errors.Is(err, job.ErrExpired):
		return exitLost, fmt.Errorf("the command was not started, because no server had renewed the hold of %s in time", a.shownNames())
	}
	return job.StartCode(err), err
}

// jobFrontend returns what lockersh and the shepherd both do for the holder of a job. log may be nil.
func jobFrontend(l *client.Locker, j *keep.Job, hook *lostHook, log *jobLog) keep.Frontend {
	names := heldNames(l)
	return keep.Frontend{
		Tell:         func(t holder.Tell) { tellOfJob(t, names, l, j) },
		RunHook:      func(cause string) { hook.start(l, cause, j.Processes.CommandPID()) },
		ReportOutput: func(patience time.Duration) { log.report(l, patience) },
		OutputLost:   log.lacksOutput,
	}
}

// frontend adds what only lockersh does: it gets the user's signals, announces the log, and talks to the runner.
func (a *attempt) frontend(hook *lostHook) keep.Frontend {
	l := a.hold.Lock
	front := jobFrontend(l, &a.work, hook, a.log)
	front.Signals = a.cancels
	if a.log != nil {
		front.Errands = append(front.Errands, func(ctx context.Context) { a.log.announce(ctx, l) })
	}
	if a.batch.restores() {
		a.connectRunner(&front)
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
func release(l *client.Locker) { releaseBy(l, l.Undo) }

// releaseBy calls unlock with a timeout. If the release fails, it prints a message, but the exit
// status does not change. The cluster then ends the hold later, when this process or the lease has ended.
func releaseBy(l *client.Locker, unlock func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), releaseTime)
	defer cancel()
	names := heldNames(l)
	err := unlock(ctx)
	if keep.OutcomeOf(err) == holder.Unconfirmed {
		reportUnreleased(names, releaseTime, err)
	}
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

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// An attempt is one request for the lock, and the run of the command under its hold. It implements
// keep.Attempt, which says when each exported method is called.
type attempt struct {
	runState // a copy, so that nothing of one attempt reaches the next

	work    work.Job
	signals <-chan os.Signal // they end the wait for the lock
	giveWay chan client.Loss // nil unless the job is saved to give way

	// The other fields are set between the grant and the start.
	lock        *client.Locker
	will        *will
	willMu      sync.Mutex // for changes while the job runs
	hook        *lostHook
	reports     *work.Reports  // nil without --checkpoint
	otherRun    batch.OtherRun // likewise
	stopSignals func()
}

// runAsChild takes the lock for the command's shepherd, runs the command and releases the lock. Like
// lockForProcess and runInPlace, it returns the exit status of lockersh.
func runAsChild(s *runState) (code int, err error) {
	code, err = prepareBatch(s)
	if err != nil {
		return code, err
	}
	defer leaveOutputs()
	s.inheritKillRest()
	var current atomic.Pointer[attempt]
	signals := s.batch.notify(s, func() bool { return current.Load().work.Paused.Load() })
	err = s.adoptSiteFailover(signals)
	if err != nil {
		return exitStatus(err), err
	}
	err = checkTree()
	if err != nil {
		s.notice("a killed command's processes may outlast the lock, and the lock cannot fail over, because %v", err)
	}
	call := keep.Call{
		Terms: s.holderTerms(), Request: s.locker, Clock: client.Clock, Announce: s.announceAttempt, Leave: s.call.leave,
		Sleep: func(d time.Duration) *keep.Failure { return sleep(d, signals) },
		Prepare: func(request *client.Options) (keep.Attempt, *keep.Failure) {
			a := &attempt{runState: *s, signals: signals}
			current.Store(a)
			return a, a.prepare(request)
		},
	}
	return call.Run(context.Background())
}

// failure returns nil if err is nil. code is the exit status of lockersh, unless err has a status of its
// own: see the function failed.
func failure(code int, err error) *keep.Failure {
	if err == nil {
		return nil
	}
	return &keep.Failure{Status: code, Err: err}
}

// sleep fails if a signal ends the sleep.
func sleep(d time.Duration, signals <-chan os.Signal) *keep.Failure {
	select {
	case <-time.After(d):
		return nil
	case sig := <-signals:
		return failure(0, signalled(sig.(syscall.Signal)))
	}
}

// prepare implements keep.Call.Prepare.
func (a *attempt) prepare(request *client.Options) *keep.Failure {
	a.locker, a.waitBegan = *request, time.Now()
	a.openChannels()
	a.saveToGiveWay()
	f := a.startShepherd()
	if f != nil {
		return f
	}
	a.locker.PID, a.locker.Notice = a.work.PID(), a.endingTime()
	if a.locker.PID == a.work.CommandPID() {
		a.locker.PID = os.Getpid() // this system has no shepherds, and the hold must outlast the command
	}
	if os.Getpid() == 1 && a.work.Containers == nil { // an engine's containers would outlive this one
		tie.DeclareSole()
	}
	*request = a.locker
	return nil
}

// startShepherd also checks that the helpers of --log and --docker can start later.
func (a *attempt) startShepherd() *keep.Failure {
	a.job.Shepherd, a.job.Dormant = true, !a.locker.Try
	if a.locker.Failover > 0 {
		a.job.Pause = func(paused bool) {
			a.work.Paused.Store(paused)
			a.reportPause(&a.work, paused)
		}
	}
	var err error
	a.work.Job, err = job.Prepare(a.job)
	if errors.Is(err, syscall.EAGAIN) {
		return shortOfTasks(false)
	}
	if err != nil {
		return failure(job.StartCode(err), err)
	}
	a.work.Containers, err = a.planRelay(a.work.Job)
	if err != nil {
		a.Abandon()
		return failure(exitUnavailable, err)
	}
	if !a.helpersHaveRoom() {
		a.Abandon()
		return shortOfTasks(false)
	}
	return nil
}

func (a *attempt) Job() keep.Job { return a.work.ForDriver() }

func (a *attempt) Abandon() { a.work.Abandon() }

func (a *attempt) Await(request client.Options) (*client.Locker, *keep.Failure) {
	l, err := client.New(request)
	if err != nil {
		return nil, failure(exitUsage, misuse{err})
	}
	a.lock = l
	code, err := a.awaitLock(l, a.signals, a.work.Done(), nil)
	if errors.Is(err, errShepherdEnded) && a.shepherdLackedThread() {
		return l, shortOfTasks(true)
	}
	return l, failure(code, err)
}

// Frontend adds what only lockersh does: it gets the user's signals, announces the log, and talks to the runner.
func (a *attempt) Frontend(l *client.Locker) keep.Frontend {
	a.hook = &lostHook{command: a.onLostRun(), commonFence: a.commonFence}
	a.expectNeighbours(l.Grant())
	a.work.BequeathSeen = a.bequeathSeen
	front := jobFrontend(l, &a.work, a.hook, a.files)
	followClients(&front, l, &a.work, holdref.Of(l, &a.locker, a.opt.Config, a.opt.Local), nil, a.bequeathClients)
	front.Signals = notifyCancels()
	front.Deliver = func(r holder.Release) { a.will.startCourier(r) }
	a.addOutlook(&front, l, &a.work)
	a.tellOfPinWithoutNode(&front)
	front.Errands = append(front.Errands, func(ctx context.Context) { a.will.releaseKilledParts(ctx, l, &a.work) })
	if a.log != nil {
		front.Errands = append(front.Errands, func(ctx context.Context) { a.log.announce(ctx, l) })
	}
	if a.batch.restores() {
		a.connectRunner(&front)
	}
	return front
}

func (a *attempt) Bequeath(terms holder.Terms) {
	a.willMu.Lock()
	defer a.willMu.Unlock()
	if a.will == nil {
		a.will = a.describe(a.lock, a.locker.PID)
		a.work.Outputs = a.files.outputs()
		a.will.Outputs = a.work.Outputs
		if c := a.work.Containers; c != nil {
			c.Follow(a.will.Ref)
			a.will.Docker = &c.Setup
		}
	}
	a.will.Terms = terms
	a.work.Bequeath(a.will.encode())
}

func (a *attempt) bequeathSeen(writes fact.Writes) {
	a.willMu.Lock()
	defer a.willMu.Unlock()
	a.will.Seen = &writes
	a.work.Bequeath(a.will.encode())
}

func (a *attempt) bequeathClients(list []handoff.Client) {
	a.willMu.Lock()
	defer a.willMu.Unlock()
	a.will.Clients = list
	a.work.Bequeath(a.will.encode())
}

func (a *attempt) Ready() (writesTo string, f *keep.Failure) {
	writesTo, f = a.prepareFiles(context.Background(), a.lock, a.signals, &a.work.Warnings)
	if f == nil && a.batch.restores() {
		f = a.askForOtherRun()
	}
	if f != nil {
		return "", f
	}
	a.log.begin(a.batch != nil)
	if a.log != nil {
		a.work.Bequeath(a.will.encode()) // the will has the log's new offset
	}
	return writesTo, failure(exitInternal, writeFence(a.opt.FenceFD, a.jobFence(a.lock.Fence())))
}

func (a *attempt) Start(giveBack func(status int)) *keep.Failure {
	hasJob.Store(true)
	inherited := a.work.Anchor.File
	changes := append(a.environment(a.lock, newID(), a.work.PID()), a.work.Containers.Environment()...)
	if a.batch != nil {
		inherited = nil // CRIU cannot save the connection
	}
	if a.batch.restores() {
		ours, theirs, change, err := work.OpenReports()
		if err != nil {
			giveBack(0)
			a.Abandon()
			return failure(exitInternal, fmt.Errorf("cannot make a socket for %s: %w", batch.Program, err))
		}
		a.reports, inherited, changes = ours, theirs, append(changes, change, a.otherRun.Setting())
	}
	var once sync.Once
	undo := func(cause error) { once.Do(func() { giveBack(a.noteUnstarted(a.lock, cause)) }) }
	stop := a.endStartAtLoss()
	err := a.work.OpenOrReport(changes, inherited, undo)
	stop()
	if err != nil {
		undo(err)
		a.reports.Close()
		return a.startFailure(err)
	}
	a.stopSignals = a.batch.startSignals()
	return nil
}

// startFailure translates an error of job.Job.Open.
func (a *attempt) startFailure(err error) *keep.Failure {
	sig := job.StartSignal(err)
	if sig == 0 && errors.Is(err, job.ErrGateEnded) {
		sig = delayedSignal(a.signals)
	}
	switch {
	case sig != 0:
		return failure(0, signalled(sig))
	case errors.Is(err, syscall.EAGAIN):
		return shortOfTasks(a.shepherdLackedThread())
	case errors.Is(err, job.ErrExpired):
		return failure(exitLost, fmt.Errorf("the command was not started, because no server had renewed the hold of %s in time, or the hold had ended", a.shownNames()))
	}
	return failure(job.StartCode(err), err)
}

func (a *attempt) End(exit holder.Exit) holder.Runner {
	if exit.Interrupted {
		flushMessages()
		job.Interrupt()
	}
	a.hook.wait(a.job.Signals)
	a.stopSignals()
	if !a.batch.restores() {
		return holder.Runner{}
	}
	defer a.reports.Close()
	facts := a.reports.Facts(exit.Status)
	a.call.unrestored = facts.CannotRestore
	facts.Terminated = a.batch.terminated.Load()
	return facts
}

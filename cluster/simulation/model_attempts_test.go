package simulation

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// runLockersh is the main function of lockersh with a command.
func (j *fateJob) runLockersh() error {
	f, p := j.host.fates, j.wrapper
	o := j.askOptions(p)
	call := keep.CommandCall{
		Terms: j.askedTerms, Request: o, Clock: o.Simulated.Clock, Prepare: p.prepareAttempt, Leave: p.leave,
		Announce: func(v holder.Verdict) { p.do(func() { f.note(j.lock, "%s asks again after %v", p.job, v.Pause) }) },
		Sleep:    func(d time.Duration) *keep.Failure { return failureOf(ctxtime.Sleep(j.task.waiting, d)) },
	}
	status, err := call.Run(f.ctx)
	p.do(func() {
		if f.ctx.Err() == nil && (err == nil || status == 0) {
			f.judgeExit(p.job, status)
		}
	})
	p.reportFailure(o, status, err)
	return err
}

// awayTime is how long lockersh waits for the note that its call is away, and for the end of that note.
const awayTime = time.Second

// leave keeps the call known while it has no request.
func (p *fateProcess) leave(l *locker.Locker) {
	ctx, cancel := context.WithTimeout(p.kernel.host.ctx, awayTime)
	defer cancel()
	l.NoteAway(ctx, "it has left the queue")
	p.away.Store(l)
}

func (p *fateProcess) comeBack() {
	l := p.away.Swap(nil)
	if l == nil {
		return
	}
	ctx, cancel := context.WithTimeout(p.kernel.host.ctx, awayTime)
	defer cancel()
	l.ComeBack(ctx)
}

// reportFailure tells the cluster that lockersh ends without a run, unless the cluster knows that, or it is no failure.
func (p *fateProcess) reportFailure(o locker.Options, status int, err error) {
	hasRun, isUnrestored := false, false
	p.do(func() { hasRun, isUnrestored = !p.job.began.IsZero(), p.job.noRun && status == holder.StatusTempFail })
	silent := []error{locker.ErrNoServer, locker.ErrSkipped, locker.ErrReplaced, locker.ErrCancelled, locker.ErrBusy, locker.ErrTimeout}
	isRefused := err != nil && !hasRun && !errors.As(err, new(*locker.RunFailedError)) && !slices.ContainsFunc(silent, func(target error) bool { return errors.Is(err, target) })
	if !isRefused && !isUnrestored {
		if !errors.Is(err, locker.ErrNoServer) {
			p.comeBack()
		}
		return
	}
	o.Simulated = p.client(p)
	l, err := locker.New(o)
	if err != nil {
		return
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(p.kernel.host.ctx, failureReportTime)
	defer cancel()
	err = l.ReportFailure(ctx, uint8(status), "it has not begun")
	if err == nil {
		p.comeBack()
	}
}

const failureReportTime = 1800 * time.Millisecond

func failureOf(err error) *keep.Failure {
	if err == nil {
		return nil
	}
	return &keep.Failure{Status: holder.StatusUnavailable, Err: err}
}

var errNoTasks = errors.New("the limit of tasks is reached")

// findTasks needs f.mu.
func (j *fateJob) findTasks() *keep.Failure {
	if j.host.lacksTasks == 0 {
		return nil
	}
	j.task.lackedTasks, j.task.lastLack = true, time.Now()
	return &keep.Failure{Status: holder.StatusNoTasks, Err: errNoTasks, ShortOfTasks: true}
}

// fateAttempt implements keep.Attempt.
type fateAttempt struct {
	*fateHandle
	lock    *locker.Locker
	giveWay chan locker.Loss

	otherRun uint64 // see keep.LastOtherRun
}

// prepareAttempt implements keep.CommandCall.Prepare for a lockersh.
func (p *fateProcess) prepareAttempt(o *locker.Options) (_ keep.Attempt, failure *keep.Failure) {
	a := &fateAttempt{giveWay: make(chan locker.Loss, 1)}
	p.do(func() {
		failure = failureOf(p.job.host.ctx.Err())
		if failure != nil {
			return
		}
		if !p.job.began.IsZero() {
			p.job.passOn()
		}
		j := p.job
		j.granted, failure = false, j.findTasks()
		if failure != nil {
			return
		}
		if !j.shepherd.lives() {
			j.shepherd, j.work, j.grant = p.kernel.spawn(j), fateWork{}, locker.Grant{}
		}
		a.fateHandle, o.User, o.Simulated = j.newHandle(p), j.owner, p.client(j.shepherd)
		if j.saves {
			o.Hooks.GiveWay = func(why locker.Loss) { offer(a.giveWay, why) }
		}
	})
	return a, failure
}

// passOn gives the lockersh of a job that has run to a new job, because the judge knows one run for each. It needs f.mu.
func (j *fateJob) passOn() {
	next := j.host.newJob(j.holderKind, j.plan, j.host, j.parent)
	j.wrapper, next.wrapper = next.wrapper, j.wrapper
	next.task, next.rng, next.cutShort, next.signalled = j.task, j.rng, j.task.cancelled, j.task.cancelled
	j.wrapper.job, next.wrapper.job = j, next
	j.exit(j.wrapper)
}

func (a *fateAttempt) Abandon() { a.Close() }

func (a *fateAttempt) Await(o locker.Options) (*locker.Locker, *keep.Failure) {
	if a.process.away.Load() != nil {
		o.Hooks.Place = func(int) { a.process.comeBack() }
	}
	l, err := locker.New(o)
	if err != nil {
		return nil, failureOf(err)
	}
	ctx, cancel := context.WithCancelCause(a.job.task.waiting)
	defer cancel(nil)
	a.process.do(func() {
		a.job.task.endWait = cancel
		if !a.job.shepherd.lives() {
			cancel(errNoShepherd)
		}
	})
	a.job.host.tasks.Go(func() { a.process.syncForKilledHolders(ctx, l) })
	a.job.host.closeAtEnd(l)
	a.lock, err = l, l.Lock(ctx)
	if err == nil {
		a.process.comeBack()
	}
	return l, failureOf(err)
}

func (a *fateAttempt) Frontend(l *locker.Locker) keep.Frontend {
	front := a.job.withLog(a.frontend(l), l)
	front.GiveWay = a.giveWay
	front.SaveJob = func() { a.process.do(a.job.saveOrEnd) }
	notSaved := make(chan struct{}, 1)
	front.NotSaved = notSaved
	front.TrySaving = func() {
		a.process.do(func() {
			failsOnce := a.job.plan.dice%3 > 0
			fails := failsOnce || a.job.checkpointFails()
			if fails && !a.job.runner.hangs {
				offer(notSaved, struct{}{})
			} else {
				a.job.save()
			}
		})
	}
	if a.job.saves {
		front.Unfinished = func(int) bool { return !a.HasFinished() }
	}
	front.Outlook = func(_ holder.Terms, pinnedBy string) { a.job.host.locked(func() { a.job.work.toldPin = pinnedBy }) }
	front.WarnRunner = func() {}
	front.NoRun = func(int) bool { return a.job.noRun }
	return front
}

func (a *fateAttempt) Wake() (failure *keep.Failure) {
	a.process.do(func() {
		if a.job.plan.dice%4 < 2 { // the other jobs find out at their start
			failure = a.job.findTasks()
		}
	})
	return failure
}

func (a *fateAttempt) PrepareTakeover(terms holder.Terms) {
	j, grant := a.job, a.lock.Grant()
	a.process.do(func() {
		if j.began.IsZero() { // later, the relay and inner calls read it without f.mu
			j.grant = grant
		}
		j.prepareTakeover(terms)
	})
}

func (a *fateAttempt) Ready() (writesTo string, _ *keep.Failure) {
	j := a.job
	if j.has("checkpoint-every") {
		var err error
		a.otherRun, _, err = keep.LastOtherRun(j.task.waiting, a.lock, j.lock)
		if err != nil {
			return "", failureOf(err)
		}
	}
	if !j.has("files") {
		return "", nil
	}
	a.process.await(j.task.waiting, func() bool { return j.host.filerHangs == 0 })
	if !j.terms.AcceptsLateWrites {
		a.noteWrites(j.task.waiting, a.lock, fact.WritesNamed)
	}
	return fateFile, nil
}

var (
	errLate       = errors.New("the deadline has passed before the start")
	errNoShepherd = errors.New("the shepherd has ended before the start")
)

func (a *fateAttempt) Start(giveBack func(status int)) (failure *keep.Failure) {
	j, ticket := a.job, a.lock.Ticket()
	a.process.await(j.host.ctx, func() bool {
		if j.shepherd.stands() {
			return false
		}
		failure = j.findTasks()
		switch {
		case j.task.cancelled:
			failure = failureOf(context.Canceled)
		case !j.shepherd.lives():
			failure = failureOf(errNoShepherd)
		case j.late():
			failure = failureOf(errLate)
		}
		if failure == nil {
			j.work.handle, j.ticket = a.fateHandle, ticket
			if a.anchor.open != nil {
				a.anchor.open.inherited = !j.saves
			}
			j.startCommand()
			a.reportCheckpoints()
		}
		return true
	})
	failure = cmp.Or(failure, failureOf(j.host.ctx.Err()))
	if failure != nil {
		giveBack(0)
		a.Abandon()
	}
	return failure
}

// In half of the cases, End has a runner that was killed before it could report that the work has finished.
func (a *fateAttempt) End(holder.Exit) (facts holder.Runner) {
	j := a.job
	a.process.do(func() {
		facts = holder.Runner{CannotRestore: j.noRun, Terminated: j.saves && j.task.cancelled, Finished: j.saves && j.finished && j.rng.IntN(2) == 0}
	})
	return facts
}

func (a *fateAttempt) HasFinished() (finished bool) {
	a.process.do(func() { finished = a.job.finished })
	return finished
}

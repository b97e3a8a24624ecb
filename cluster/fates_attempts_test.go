package cluster

import (
	"errors"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/ctxtime"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/keep"
)

// runLockersh is the main function of lockersh with a command.
func (j *fateJob) runLockersh() error {
	f, p := j.host.fates, j.wrapper
	o := j.holdOptions(p)
	o.Record, o.Guests, o.Slots, o.Take, o.Priority = j.parent == nil, j.guest != nil, j.slots, j.take, j.priority
	o.Newest, o.Retry, o.WaitLimit, o.ConnectTries = j.newest, j.retries, j.timeout, j.connectTries
	if j.parent != nil {
		o.Ticket = j.parent.ticket
	}
	if j.preemptible {
		o.PreemptAfter = fateMinRun
	}
	call := keep.Call{
		Terms: j.holderTerms(), Request: o, Clock: o.Simulated.Clock, Prepare: p.prepareAttempt,
		Announce: func(v holder.Verdict) { f.note(j.lock, "%s asks again after %v", j, v.Pause) },
		Sleep:    func(d time.Duration) *keep.Failure { return failureOf(ctxtime.Sleep(f.ctx, d)) },
	}
	status, err := call.Run(f.ctx)
	if err == nil && f.ctx.Err() == nil {
		p.do(func() { f.judgeExit(p.job, status) })
	}
	return err
}

func failureOf(err error) *keep.Failure {
	if err == nil {
		return nil
	}
	return &keep.Failure{Status: holder.StatusUnavailable, Err: err}
}

// fateAttempt implements keep.Attempt.
type fateAttempt struct {
	*fateHandle
	lock    *client.Locker
	giveWay chan client.Loss
}

// prepareAttempt implements keep.Call.Prepare for a lockersh.
func (p *fateProcess) prepareAttempt(o *client.Options) (_ keep.Attempt, failure *keep.Failure) {
	a := &fateAttempt{giveWay: make(chan client.Loss, 1)}
	p.do(func() {
		if !p.job.began.IsZero() {
			p.job.passOn()
		}
		j := p.job
		if j.host.shortage != noShortage {
			failure = shortOfTasks()
			return
		}
		if !j.shepherd.lives() {
			j.shepherd, j.work, j.grant = p.kernel.spawn(j), fateWork{}, client.Grant{}
		}
		a.fateHandle, o.User, o.Simulated = j.newHandle(p), j.id, p.client(j.shepherd)
		if j.saves {
			o.Hooks.GiveWay = func(why client.Loss) { offer(a.giveWay, why) }
		}
	})
	return a, failure
}

// passOn gives the lockersh of a job that has run to a new job, because the judge knows one run for each. It needs f.mu.
func (j *fateJob) passOn() {
	next := j.host.newJob(j.holderKind, j.lock, j.host, j.parent, j.rng)
	j.wrapper, next.wrapper = next.wrapper, j.wrapper
	next.task = j.task
	j.wrapper.job, next.wrapper.job = j, next
	j.exit(j.wrapper)
}

func (a *fateAttempt) Abandon() { a.Close() }

func (a *fateAttempt) Await(o client.Options) (*client.Locker, *keep.Failure) {
	f, w, pinned := a.job.host, &a.job.work, o.Hooks.Pinned
	o.Hooks.Pinned = func() bool {
		pins, delay := pinned(), time.Duration(0)
		a.process.do(func() {
			if atUnpin := w.atUnpin; atUnpin != nil && !pins {
				w.atUnpin, delay = nil, w.unpinDelay
				atUnpin()
			}
		})
		time.Sleep(delay)
		return pins
	}
	var err error
	a.lock, err = client.Acquire(f.ctx, o)
	return a.lock, failureOf(err)
}

func (a *fateAttempt) Frontend(l *client.Locker) keep.Frontend {
	front := a.frontend(l)
	front.GiveWay = a.giveWay
	front.SaveJob = func() { a.process.do(a.job.save) }
	front.TrySaving = front.SaveJob
	front.WarnRunner = func() {}
	front.NoRun = func(int) bool { return a.job.noRun }
	return front
}

func (a *fateAttempt) Wake() (failure *keep.Failure) {
	a.process.do(func() {
		if a.job.host.shortage == shortAtWake {
			failure = shortOfTasks()
		}
	})
	return failure
}

func (a *fateAttempt) Bequeath(terms holder.Terms) {
	a.process.do(func() { a.job.grant, a.job.work.will = a.lock.Grant(), &terms })
}

func (a *fateAttempt) Ready() (writesTo string, _ *keep.Failure) { return a.refresh(), nil }

var errExpired = errors.New("the deadline has passed before the start")

func (a *fateAttempt) Start(giveBack func(status int)) (failure *keep.Failure) {
	j := a.job
	a.process.do(func() {
		if j.host.shortage == shortAtStart {
			failure = shortOfTasks()
			return
		}
		if j.late() {
			failure = failureOf(errExpired)
			return
		}
		if a.anchor.open != nil {
			a.anchor.open.inherited = !j.saves
		}
		j.work.handle, j.ticket = a.fateHandle, a.lock.Ticket()
		j.host.judgeDeadline(j)
		j.startCommand()
		j.startGuests()
	})
	if failure != nil {
		giveBack(0)
		a.Abandon()
	}
	return failure
}

// End has an older runner half of the time, which does not report that the work has finished.
func (a *fateAttempt) End(holder.Exit) (facts holder.Runner) {
	j := a.job
	a.process.do(func() {
		facts = holder.Runner{CannotRestore: j.noRun, Finished: j.saves && j.finished && j.rng.IntN(2) == 0}
	})
	return facts
}

func (a *fateAttempt) HasFinished() (finished bool) {
	a.process.do(func() { finished = a.job.finished })
	return finished
}

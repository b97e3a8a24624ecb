package simulation

import (
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/transport"
)

// This file has the holds that outlast the program which has asked for them: those of lockctl reserve and of
// lockersh --for. To the judge, both jobs are programs. A reservation does no work of its own.

// runReserve reserves the lock, and ends the reservation when its time is over.
func (j *fateJob) runReserve() error {
	f, p := j.host.fates, j.wrapper
	l, err := locker.New(j.askOptions(p))
	if err != nil {
		return err
	}
	defer l.Close()
	var r locker.Reservation
	err = l.Reserve(f.ctx, func(got locker.Reservation) error {
		r = got
		return nil
	})
	if err != nil {
		return err
	}
	p.do(func() {
		j.ticket, j.grant = r.Ticket, locker.Grant{Locks: r.Locks, Fence: r.Fence, Slots: r.Slots, Since: p.kernel.uptime()}
		j.begin()
	})
	j.awaitEnd(nil)
	p.do(func() { j.ended, j.releases = true, true })
	var ticket schema.Ticket
	p.do(func() { ticket = schema.Ticket{Fence: j.fence(), Seal: j.hold().Details().Ticket.Seal} })
	// Locker.Unreserve would spare the guests of its own process, and all jobs here share one.
	f.submit(schema.Unreserve{Ticket: ticket, By: operator})
	return nil
}

// awaitEnd lets the job's time pass. It reports whether the channel told has cut that time short.
func (j *fateJob) awaitEnd(told <-chan struct{}) bool {
	select {
	case <-told:
		return true
	case <-time.After(j.plan.length):
	case <-j.finishes:
	case <-j.host.ctx.Done():
	}
	return false
}

// nodeRestartTime is how long --for waits for the node of its host.
const nodeRestartTime = 30 * time.Second

var errUnwatched = errors.New("no node watches the script")

// runFor is lockersh --for, and then its teller, which has the signal of --on-lost. The job's wrapper is the script.
func (j *fateJob) runFor() error {
	f, p := j.host.fates, j.shepherd
	o := j.scriptOptions(p, j.locks())
	var termEnd atomic.Int64
	o.Hooks.Renewed = func(until time.Duration) { termEnd.Store(int64(until)) }
	grant, err := j.lockForScript(o)
	if err != nil {
		p.reportFailure(o, holder.StatusUnavailable, err)
		p.do(j.wrapper.exit)
		return err
	}
	told := make(latch)
	p.do(func() {
		j.grant = grant
		j.begin()
		j.runIn(j.wrapper, func() error { return j.runScript(told) })
	})
	o.ConnectTries, o.MoveRule = 1, locker.NoMoveRule
	if j.ruled {
		defer j.heedRule(o, grant, &termEnd, told)()
	}
	l, err := locker.New(o)
	if err != nil {
		return err
	}
	defer l.Close()
	for ctxtime.Sleep(f.ctx, time.Second) == nil {
		ctx, cancel := context.WithTimeout(f.ctx, holder.ReleaseTime)
		why, err := l.Why(ctx, grant.Locks[0])
		cancel()
		goesOn := slices.ContainsFunc(why.Holders, func(h api.Holder) bool { return h.Fence == grant.Fence && h.Ending == nil })
		if err == nil && !goesOn {
			p.do(func() {
				f.judgeEnding(j, commandOrProgram, "is told to stop")
				told.set()
			})
			j.shepherd.await(f.ctx, func() bool { return j.wrapper.dead }) // to the judge, its end would be a loss of contact
		}
	}
	return nil
}

// heedRule is the teller's part under a lock rule: it renews the hold, and signals the script at its deadline.
// The hook Renewed of o sets termEnd.
func (j *fateJob) heedRule(o locker.Options, grant locker.Grant, termEnd *atomic.Int64, told latch) (stop func()) {
	f, p := j.host.fates, j.shepherd
	ctx, cancel := context.WithCancel(f.ctx)
	times := holdtime.Terms{Failover: j.terms.Failover}
	grant.Since = max(grant.Since, time.Duration(termEnd.Load())-times.Term())
	termEnd.Store(int64(grant.Since + times.Term()))
	o.Failover, o.Locks = times.Failover, grant.Locks
	f.tasks.Go(func() { _ = locker.StandIn(ctx, o, grant) })
	f.tasks.Go(func() {
		p.await(ctx, func() bool { return j.ended || p.kernel.uptime() >= time.Duration(termEnd.Load())-times.Margin() })
		p.do(func() {
			if ctx.Err() == nil && !j.ended {
				f.judgeEnding(j, commandOrProgram, "is told to stop")
				told.set()
			}
		})
	})
	return cancel
}

// scriptOptions returns the options of a call with --for that names these locks. Its id is public, so it has a secret too.
func (j *fateJob) scriptOptions(p *fateProcess, locks []string) locker.Options {
	o := j.askOptions(p)
	o.Locks, o.Request = locks, transport.RequestOfProcess(j.wrapper.pid, o.Simulated.Start, o.Simulated.Boot, locks)
	o.Secret = md5.Sum([]byte(j.id))
	return o
}

// lockForScript takes the lock, and makes sure that a node watches the script.
func (j *fateJob) lockForScript(o locker.Options) (locker.Grant, error) {
	f, anchor := j.host.fates, fateAnchorCopy{process: j.shepherd}
	l, err := locker.Acquire(f.ctx, o)
	if err != nil {
		return locker.Grant{}, err
	}
	defer l.Close()
	defer anchor.Close()
	grant := l.Grant()
	for giveUp := time.Now().Add(nodeRestartTime); ; _ = ctxtime.Sleep(f.ctx, time.Second) {
		ctx, cancel := context.WithTimeout(f.ctx, keep.AnchorTime)
		err = anchor.Take(ctx, l)
		cancel()
		switch {
		case err == nil && j.ruled && !l.Locked():
			return grant, keep.LossBeforeStart(l).Err
		case err == nil, errors.Is(err, locker.ErrLost), f.ctx.Err() != nil:
			return grant, err
		case time.Now().After(giveUp), j.has("hold"): // the time limit runs already
			return grant, fmt.Errorf("%w: %v", errUnwatched, err)
		}
	}
}

// runScript works, and then calls lockersh --release, or just ends.
func (j *fateJob) runScript(told latch) error {
	f, p := j.host.fates, j.wrapper
	stopRenewing := j.startRenewing()
	wasTold := j.awaitEnd(told)
	if wasTold {
		time.Sleep(between(j.rng, 0, j.terms.Grace))
	}
	p.do(func() { j.ended, j.finished = true, !wasTold })
	stopRenewing()
	if j.plan.dice%3 == 0 {
		return nil
	}
	named := j.locks()
	if j.releasesChosenLock() {
		named = j.grant.Locks
	}
	o := j.scriptOptions(p, named)
	o.Locks = j.grant.Locks
	o.Simulated.Start = 0 // otherwise Relinquish would look for the process in the real /proc
	ctx, cancel := context.WithTimeout(f.ctx, holder.ReleaseTime)
	defer cancel()
	return j.callInScript(ctx, o, (*locker.Locker).Relinquish)
}

// releasesChosenLock is true for a script that calls --release with --lock $LOCKER_LOCK.
func (j *fateJob) releasesChosenLock() bool { return j.has("choice") && j.plan.dice%3 == 1 }

// renewsLimit is true for most scripts with --hold.
func (j *fateJob) renewsLimit() bool { return j.has("for") && j.has("hold") && j.plan.dice/4%4 > 0 }

// startRenewing starts a loop in the script's background that repeats --for --hold. The function stop waits for its last call.
func (j *fateJob) startRenewing() (stop func()) {
	ctx, cancel := context.WithCancel(j.host.ctx)
	var loop sync.WaitGroup
	loop.Go(func() {
		for j.renewsLimit() && ctxtime.Sleep(ctx, j.request.HoldLimit/4) == nil {
			j.renewLimit()
		}
	})
	return func() {
		cancel()
		loop.Wait()
	}
}

// renewLimit repeats --for --hold. The judge knows one hold for each job, so a script that has lost its lock neither asks
// nor waits for a new one.
func (j *fateJob) renewLimit() {
	hasLost := func() bool { return !j.hold().lost.IsZero() }
	var isTooLate bool
	j.wrapper.do(func() { isTooLate = hasLost() })
	if isTooLate {
		return
	}
	var watch sync.WaitGroup
	defer watch.Wait()
	ctx, cancel := context.WithCancel(j.host.ctx)
	defer cancel()
	watch.Go(func() {
		j.wrapper.await(ctx, hasLost)
		cancel()
	})
	_ = j.callInScript(ctx, j.scriptOptions(j.wrapper, j.locks()), (*locker.Locker).Lock) // the script works on
}

// callInScript is a further lockersh of the script, which renews or releases its hold.
func (j *fateJob) callInScript(ctx context.Context, o locker.Options, call func(*locker.Locker, context.Context) error) error {
	l, err := locker.New(o)
	if err != nil {
		return err
	}
	defer l.Close()
	j.wrapper.do(func() { j.isCalling = true })
	err = call(l, ctx)
	j.wrapper.do(func() {
		j.isCalling = false
		j.host.judgeScriptAnswer(j, err)
	})
	return err
}

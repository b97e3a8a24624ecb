package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file has the holds that outlast the program which has asked for them: those of lockctl reserve and of
// lockersh --for. To the judge, both jobs are programs. A reservation does no work of its own.

// runReserve reserves the lock, and ends the reservation when its time is over.
func (j *fateJob) runReserve() error {
	f, p := j.host.fates, j.wrapper
	l, err := client.New(j.askOptions(p))
	if err != nil {
		return err
	}
	defer l.Close()
	var r client.Reservation
	err = l.Reserve(f.ctx, func(got client.Reservation) error {
		r = got
		return nil
	})
	if err != nil {
		return err
	}
	p.do(func() {
		j.ticket, j.grant = r.Ticket, client.Grant{Locks: r.Locks, Fence: r.Fence, Slots: r.Slots, Since: p.kernel.uptime()}
		j.begin()
	})
	j.awaitEnd(nil)
	p.do(func() { j.ended, j.releases = true, true })
	var pass schema.Pass
	p.do(func() { pass = schema.Pass{Fence: j.fence(), Seal: j.hold().Details().Pass.Seal} })
	// Locker.Unreserve would spare the guests of its own process, and all jobs here share one.
	f.submit(schema.Unreserve{Pass: pass, By: operator})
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
	o := j.askOptions(p)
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
	o.ConnectTries = 1
	l, err := client.New(o)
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

// lockForScript takes the lock, and makes sure that a node watches the script.
func (j *fateJob) lockForScript(o client.Options) (client.Grant, error) {
	f, anchor := j.host.fates, fateAnchorCopy{process: j.shepherd}
	l, err := client.Acquire(f.ctx, o)
	if err != nil {
		return client.Grant{}, err
	}
	defer l.Close()
	defer anchor.Close()
	grant := l.Grant()
	for giveUp := time.Now().Add(nodeRestartTime); ; _ = ctxtime.Sleep(f.ctx, time.Second) {
		ctx, cancel := context.WithTimeout(f.ctx, keep.AnchorTime)
		err = anchor.Take(ctx, l)
		cancel()
		switch {
		case err == nil, errors.Is(err, client.ErrLost), f.ctx.Err() != nil:
			return grant, err
		case time.Now().After(giveUp):
			return grant, fmt.Errorf("%w: %v", errUnwatched, err)
		}
	}
}

// runScript works, and then calls lockersh --release, or just ends.
func (j *fateJob) runScript(told latch) error {
	f, p := j.host.fates, j.wrapper
	wasTold := j.awaitEnd(told)
	if wasTold {
		time.Sleep(between(j.rng, 0, j.terms.Grace))
	}
	p.do(func() { j.ended, j.finished = true, !wasTold })
	if j.plan.dice%3 == 0 {
		return nil
	}
	l, err := client.Adopt(j.holdOptions(p), j.grant)
	if err != nil {
		return err
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(f.ctx, holder.ReleaseTime)
	defer cancel()
	return l.Unlock(ctx)
}

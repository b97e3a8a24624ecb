package simulation

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// With --exec and --stdio, the hold names the process that works, and the holder runs beside it. To the judge,
// such a job is a program. Its field shepherd is the keeper of --exec, or the lockersh of --stdio.

// fateCommand is the process that works. It implements keep.Command.
type fateCommand struct {
	*fateHandle // of the holder
	told        latch
}

// runBeside is the main function of the holder's process.
func (j *fateJob) runBeside() error {
	f, p := j.host.fates, j.shepherd
	l, err := locker.Acquire(f.ctx, j.askOptions(p))
	if err != nil {
		p.reportFailure(j.askOptions(p), holder.StatusUnavailable, err)
		p.do(j.wrapper.exit)
		return err
	}
	c := fateCommand{j.newHandle(p), make(latch)}
	front, hold := c.frontend(l), keep.NewHold(f.ctx, l, &c.anchor)
	if !j.terms.Flushes {
		front.Flush = nil
	}
	front.WatchWork = func(ctx context.Context) { c.noteCutShort(ctx, l) }
	grant, ticket := l.Grant(), l.Ticket()
	p.do(func() {
		j.grant, j.ticket, j.work.handle = grant, ticket, c.fateHandle
		j.prepareTakeover(j.terms)
		j.begin()
		j.runIn(j.wrapper, func() error { c.work(); return nil })
	})
	if j.has("exec") {
		front.Died = c.hasDied
		if j.jobName() != "" {
			front.Status = c.status
		}
		keep.RunKeeper(f.ctx, j.terms, l, c, front)
		return nil
	}
	// lockersh itself stays to repeat a failed release. But locker.Settle would wait for those of all jobs here.
	var release holder.Release
	front.Trace = func(step any) {
		c.trace(step)
		if r, isRelease := step.(holder.Release); isRelease {
			release, release.Patience = r, holder.LongReleaseTime
		}
	}
	tell := front.Tell
	front.Tell = func(t holder.Tell) {
		tell(t)
		if t.News == holder.LockLost || t.News == holder.LockEnding {
			c.tellToStop()
		}
		hasExpired := slices.Contains([]string{holder.CauseLease, holder.CauseLimit, holder.CauseFailover}, t.Loss.Cause)
		if t.News == holder.LockReleased && hasExpired {
			release = c.withOwnLoss(release)
		}
		owesFailure := t.News == holder.LockReleased && hasExpired && release.Status != 0 // that news needs no confirmation
		if t.News == holder.ReleaseFailed || owesFailure {
			c.startCourier(release)
		}
	}
	keep.RunForCaller(f.ctx, hold, c.done, func() holder.InputEnded {
		result, _ := c.Result()
		if result.Status == 128+int(syscall.SIGKILL) {
			return holder.InputEnded{Died: true}
		}
		return holder.InputEnded{HasStatus: j.reportsStatus(), Status: result.Status}
	}, front)
	return nil
}

// withOwnLoss returns the release that the client repeats after its own clock has ended the hold. A named job without
// a result gets the status of a loss.
func (c fateCommand) withOwnLoss(r holder.Release) holder.Release {
	isUnheard := false
	c.process.do(func() { isUnheard = c.job.hold().stands() })
	if isUnheard && c.job.jobName() != "" && r.Status == 0 && !r.Succeeded {
		r.As, r.Status = holder.Finished, holder.StatusLost
	}
	return r
}

// hasDied is what the keeper finds out when the command has ended.
func (c fateCommand) hasDied() bool {
	result, _ := c.Result()
	return result.Status != 0
}

func (c fateCommand) status() (status int, known bool) {
	result, _ := c.Result()
	return result.Status, true
}

// work is the main function of the process. The caller of --stdio lives until its lock is released.
func (c fateCommand) work() {
	j, status := c.job, 0
	if j.terms.WaitAll { // the command leaves its work to a daemon
		j.wrapper.do(c.ended.set)
	}
	if j.awaitEnd(c.told) {
		status = 128 + int(syscall.SIGTERM)
		time.Sleep(between(j.rng, 0, j.terms.Grace))
	}
	j.wrapper.do(func() {
		j.work.besideEnded = time.Now()
		j.ended, j.finished, c.result.Status = true, status == 0, status
		c.ended.set()
		c.done.set()
	})
	if j.has("stdio") {
		j.wrapper.await(j.host.ctx, func() bool { return j.shepherd.dead })
	}
}

// endBeside follows the end of the process that works. It needs f.mu.
func (j *fateJob) endBeside() {
	switch h := j.work.handle; {
	case h == nil:
		j.shepherd.exit()
	case !j.ended:
		h.result.Status = 128 + int(syscall.SIGKILL)
		h.ended.set()
		h.done.set()
	}
	j.ended = true
}

// tellToStop passes a loss on to the process that works.
func (c fateCommand) tellToStop() {
	c.process.do(func() {
		c.job.host.judgeEnding(c.job, commandOrProgram, "is told to stop")
		c.told.set()
		if j := c.job; j.wrapper.child != nil {
			j.wrapper.child = nil
			j.update()
		}
	})
}

// Over comes a moment after the command's end, so the cluster may hear of that end first.
func (c fateCommand) Over() <-chan struct{} {
	f, over := c.job.host, make(latch)
	f.tasks.Go(func() {
		<-c.done
		_ = ctxtime.Sleep(f.ctx, time.Duration(c.job.plan.dice)*8*time.Millisecond)
		close(over)
	})
	return over
}

func (c fateCommand) WorkEnded() <-chan struct{} { return c.Over() }

func (c fateCommand) AllEnded() <-chan struct{} { return c.done }

func (c fateCommand) End(syscall.Signal, time.Duration) (survivors int) {
	c.tellToStop()
	<-c.done
	return 0
}

func isAnchoredBeside(j *fateJob) bool {
	isHeld := j.beside && !j.has("for") && j.holds() && j.hold().lost.IsZero()
	return isHeld && j.wrapper.lives() && slices.ContainsFunc(j.anchors, (*fateAnchor).isWatched)
}

// killParent kills the process that the hold names, while a child of it works on.
func (b blow) killParent() {
	p, h := b.job.wrapper, b.job.work.handle
	p.child, h.result.Status = &fateGeneration{process: p}, 128+int(syscall.SIGKILL)
	h.ended.set()
	b.job.killProcess(p)
	b.lasts = min(b.lasts, 2*settleTime)
	b.until(func() { p.child = nil })
}

// noteCutShort tells the cluster that only such a child keeps the lock.
func (c fateCommand) noteCutShort(ctx context.Context, l *locker.Locker) {
	select {
	case <-c.ended:
	case <-ctx.Done():
	}
	for ctxtime.Sleep(ctx, 2*time.Second) == nil {
		hasChild := false
		c.process.do(func() { hasChild = c.job.wrapper.child != nil })
		if !hasChild {
			continue
		}
		err := l.KeptFor(ctx, fact.KeptCutShort, "a child")
		if !errors.Is(err, locker.ErrNoServer) {
			c.process.do(func() { c.job.host.reached["call cut-short"] = true })
			return
		}
	}
}

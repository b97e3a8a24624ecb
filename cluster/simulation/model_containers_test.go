package simulation

import (
	"context"
	"errors"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// fateContainer is the one container of a job with --docker, with a model of the relay that follows it.
type fateContainer struct {
	relay *fateProcess
	ended chan struct{} // closed when the relay has seen the end, or has refused the start

	started, running, paused, finished bool
	endAt                              time.Time // it exits then, or as soon as it runs after that time
	told, killAt                       time.Time // zero until the relay is told to end it
	seenEnded                          bool      // the channel ended is closed
}

// startRelay needs f.mu.
func (j *fateJob) startRelay(end time.Time) {
	c := &fateContainer{relay: j.wrapper.kernel.spawn(j), ended: make(chan struct{}), endAt: end}
	j.work.container = c
	j.host.tasks.Go(func() { j.runRelay(c) })
}

// runRelay notes the container in the hold before its start, and takes the note back after its end.
func (j *fateJob) runRelay(c *fateContainer) {
	f, o := j.host.fates, j.holdOptions(c.relay)
	note := func(text string) (settled bool) {
		ctx, cancel := context.WithTimeout(f.ctx, 2*time.Second)
		defer cancel()
		err := locker.NoteOutside(ctx, o, j.grant.Fence, text)
		return err == nil || errors.Is(err, locker.ErrLost) || f.ctx.Err() != nil
	}
	noted := note("a container")
	c.relay.do(func() {
		c.started = true
		c.running = !c.seenEnded && j.host.engineHangs == 0
		j.update()
	})
	for ; !noted; noted = note("a container") {
		_ = ctxtime.Sleep(f.ctx, time.Second)
	}
	select {
	case <-c.ended:
	case <-f.ctx.Done():
	}
	for noted = note(""); !noted; noted = note("") {
		_ = ctxtime.Sleep(f.ctx, time.Second)
	}
	c.relay.do(c.relay.exit)
}

// The methods below need f.mu.

// exists accepts a nil container.
func (c *fateContainer) exists() bool { return c != nil && c.running }

// isSilent reports whether the relay is stopped. It accepts a nil container.
func (c *fateContainer) isSilent() bool { return c != nil && c.relay.lives() && !c.relay.runs() }

func (c *fateContainer) discard() {
	c.running = false
	if !c.seenEnded {
		c.seenEnded = true
		close(c.ended)
	}
}

// engineTrouble reports whether the relay can neither pause the container nor see its end.
func (j *fateJob) engineTrouble() bool {
	c := j.work.container
	return c != nil && !c.seenEnded && (j.host.engineHangs > 0 || c.isSilent())
}

// maySignalContainer is true for root, and with a rootless engine. The relay then keeps the deadline without the engine.
func (j *fateJob) maySignalContainer() bool { return j.plan.dice%5 < 2 }

// settleContainer does what is due in the container, and in its relay.
func (j *fateJob) settleContainer() {
	c, now := j.work.container, time.Now()
	if c == nil {
		return
	}
	inControl := c.relay.runs() && j.host.engineHangs == 0
	if inControl || c.relay.runs() && j.maySignalContainer() {
		c.paused = j.work.relayUntil != 0 && c.relay.kernel.uptime() >= j.work.relayUntil
		told, graceIsOver := !c.killAt.IsZero(), inControl && !now.Before(c.killAt)
		if told && (c.paused || graceIsOver) || inControl && j.reaper() == nil {
			c.running = false
		}
	}
	if c.running && !c.paused && !now.Before(c.endAt) {
		c.running, c.finished = false, c.killAt.IsZero()
	}
	if inControl && c.started && !c.running && !c.seenEnded {
		c.discard()
		docker := j.work.habits[jobtreetest.Command]
		docker.endAt = now
		if !c.finished {
			docker.status = 137
		}
	}
}

// endContainer is an order to the relay. Half of the containers need SIGKILL.
func (j *fateJob) endContainer(final bool) {
	c := j.work.container
	switch {
	case c == nil || c.seenEnded || !c.killAt.IsZero():
	case !c.started && final:
		c.discard()
	case c.started:
		j.host.judgeEnding(j, commandOrProgram, "has a container that is told to end")
		c.told, c.killAt = time.Now(), time.Now().Add(j.terms.Grace)
		if stopped := time.Now().Add(between(j.rng, 0, 2*j.terms.Grace)); stopped.Before(c.endAt) {
			c.endAt = stopped
		}
	}
	j.update()
}

// answerOrder is the work of a relay that runs.
func (j *fateJob) answerOrder(o keep.RelayOrder) (report holder.RelayReport) {
	c := j.work.container
	if c == nil {
		return report
	}
	if o.End != 0 || o.Close && !c.started {
		j.endContainer(o.Ending || o.Close)
	}
	if !c.seenEnded {
		report.Running = []string{"a container"}
	}
	if j.engineTrouble() {
		report.Trouble, report.Pin = "the engine does not answer", "a container"
	}
	return report
}

// hasLeftContainer reports whether the command has ended before its container, which then counts as work left behind.
func (j *fateJob) hasLeftContainer() bool {
	c := j.work.container
	return c.exists() && j.terms.WaitSession && !commandLives(j) && j.work.habits[jobtreetest.Command].endAt.Before(c.endAt)
}

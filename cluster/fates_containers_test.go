package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/ctxtime"
	"github.com/lockerd/lockerd/internal/herd/herdtest"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/keep"
)

// fateContainer is the one container of a job with --docker, with a model of the relay that follows it.
type fateContainer struct {
	relay *fateProcess
	ended chan struct{} // closed when the relay has seen the end, or has refused the start

	started, running, paused bool
	endAt                    time.Time // it exits then, or as soon as it runs after that time
	killAt                   time.Time // zero until the relay is told to end it
	seenEnded                bool      // the channel ended is closed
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
		err := client.NoteOutside(ctx, o, j.grant.Fence, text)
		return err == nil || errors.Is(err, client.ErrLost) || f.ctx.Err() != nil
	}
	noted := note("a container")
	c.relay.do(func() {
		c.started = true
		c.running = !c.seenEnded && !j.host.engineHangs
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
	return c != nil && !c.seenEnded && (j.host.engineHangs || c.isSilent())
}

// settleContainer does what is due in the container, and in its relay.
func (j *fateJob) settleContainer() {
	c, now := j.work.container, time.Now()
	if c == nil {
		return
	}
	inControl := c.relay.runs() && !j.host.engineHangs
	if inControl {
		c.paused = j.work.relayUntil != 0 && c.relay.kernel.uptime() >= j.work.relayUntil
		told := !c.killAt.IsZero()
		noGrace := c.paused || !now.Before(c.killAt)
		if told && noGrace || j.reaper() == nil {
			c.running = false
		}
	}
	if c.running && !c.paused && !now.Before(c.endAt) {
		c.running, j.finished = false, c.killAt.IsZero()
	}
	if inControl && c.started && !c.running && !c.seenEnded {
		c.discard()
		docker := j.work.habits[herdtest.Command]
		docker.endAt = now
		if !j.finished {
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
		j.host.judgeEnding(j, "has a container that is told to end")
		c.killAt = time.Now().Add(j.grace())
		if stopped := time.Now().Add(between(j.rng, 0, 2*j.grace())); stopped.Before(c.endAt) {
			c.endAt = stopped
		}
	}
	j.update()
}

// answerOrder is the work of a relay that runs.
func (j *fateJob) answerOrder(o keep.Order) (report holder.RelayReport) {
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

var containerJob = &holderKind{name: "container", failover: true, shape: dockerShape, endless: true}

// hangEngine lets an engine hang while its job is killed, cancelled or cut off. The lock must stay until the
// engine has ended the container.
func (f *fates) hangEngine() {
	defer f.endTrial()
	h := pickOne(f.rng, f.hostsOf(agentHost, deskHost))
	j, next := f.startContest(containerJob, h)
	f.locked(func() {
		f.noteLocked("", "the engine of %s hangs", h)
		h.engineHangs = true
	})
	time.Sleep(pinTime)
	if f.chance(2) {
		f.excuse(excuses{silent: []*fateHost{h}, switchOff: h})
		f.isolate(h)
	}
	f.hit(j, pickOne(f.rng, []blow{killLockersh, terminate}))
	time.Sleep(f.within(f.term, 2*f.term) + f.notice())
	f.repair()
	f.awaitStart(next, settleTime+f.notice())
}

// outlastCommand lets a command end by itself while its container runs on. The container must keep the lock until
// it ends too, and a break must end it.
func (f *fates) outlastCommand() {
	defer f.endTrial()
	j, next := f.startContest(containerJob, pickOne(f.rng, f.hostsOf(agentHost, deskHost)))
	f.locked(func() {
		f.noteLocked(j.lock, "the command of %s ends before its container", j)
		j.work.habits[herdtest.Command].endAt = time.Now()
		j.update()
	})
	time.Sleep(f.within(time.Second, 2*f.notice()))
	if f.chance(2) {
		f.excuse(excuses{broken: j})
		f.order(fsm.Break{Locks: []string{j.lock}, Fence: j.fence(), By: "operator"})
	} else {
		f.locked(func() {
			j.work.container.endAt = time.Now()
			j.update()
		})
	}
	f.awaitStart(next, settleTime+f.notice())
}

// strandContainer kills a job together with its relay. Nothing would pause the container, so its lock must stay
// until a reboot, or until an operator has stopped it.
func (f *fates) strandContainer() {
	defer f.endTrial()
	h := pickOne(f.rng, f.watchedHosts())
	j, next := f.startContest(containerJob, h)
	f.locked(func() {
		f.noteLocked(j.lock, "%s is killed with its relay", j)
		j.work.container.relay.exit()
		j.kill()
	})
	time.Sleep(f.within(4*time.Second, 5*time.Second))
	f.excuse(excuses{silent: []*fateHost{h}, switchOff: h, broken: j})
	switch f.rng.IntN(3) {
	case 0:
		f.isolate(h)
	case 1:
		h.killNode()
	}
	time.Sleep(f.within(f.term, 2*f.term))
	if h.kind == agentHost && f.chance(2) {
		h.powerOff()
		time.Sleep(f.within(0, 10*time.Second))
		f.repair()
	} else {
		f.locked(func() {
			f.noteLocked(j.lock, "an operator stops the container of %s", j)
			j.vanish()
		})
		f.breakNow(f.holdsWhere(func(other *fateJob, _ *fsm.Hold) bool { return other == j }))
	}
	f.awaitJobs(2*settleTime, fmt.Sprintf("%s does not follow a container that has ended", next), next.holds)
}

package cluster

import (
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/herd"
	"github.com/lockerd/lockerd/internal/herd/herdtest"
	"github.com/lockerd/lockerd/transport"
)

// In the faults of this file, a living job looks dead for a while, or cannot see its own work. It must keep its lock.

// awaitHold waits until the hold of a job meets a condition. It looks often, so that a fault can use a short grace time.
func (f *fates) awaitHold(j *fateJob, limit time.Duration, wrong string, condition func(*fsm.Hold) bool) {
	met := func(held map[*fateJob]*fsm.Hold) bool { return held[j] != nil && condition(held[j]) }
	for until := time.Now().Add(limit); !met(f.holdsInTable()); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(until) {
			f.locked(func() { f.failLocked(j.lock, "STUCK for %v: the hold of %s %s", limit, j, wrong) })
			f.t.FailNow()
		}
	}
}

// silenceRelay stops the relay of a job, so that nothing pauses or ends its container. The job is then cut off, and
// later loses its command.
func (f *fates) silenceRelay() {
	defer f.endTrial()
	h := pickOne(f.rng, f.hostsOf(agentHost, deskHost))
	j, next := f.startContest(containerJob, h)
	j.act("has a relay that is stopped", func() { j.work.container.relay.stop() })
	time.Sleep(pinTime + 3*orderTime)
	f.cutOff(h)
	time.Sleep(f.term * 3 / 2)
	f.net.Heal()
	f.hit(j, pickOne(f.rng, []blow{killLockersh, killShepherd, killCommand, terminate}))
	time.Sleep(settleTime)
	f.repair()
	f.awaitStart(next, settleTime+f.notice())
}

// delayMove kills the shepherd of a job on a desk, while lockersh can open no connection. So a neighbour reports
// the death before the move to the decoy, which is still in time.
func (f *fates) delayMove() {
	defer f.endTrial()
	h, kind := f.hostsOf(deskHost)[0], f.drawFamily(makeShape, trapShape, sudoShape)
	j, next := f.startContest(kind, h)
	j.act("has no descriptors left", func() { j.wrapper.noSockets = true })
	f.hit(j, killShepherd)
	neighbour := f.startTrial(standbyJob, h)
	f.awaitHold(j, time.Second, "is not orphaned", func(h *fsm.Hold) bool { return h.Orphaned() != nil })
	time.Sleep(f.within(100*time.Millisecond, 500*time.Millisecond))
	j.act("has descriptors again", func() { j.wrapper.noSockets = false })
	time.Sleep(5 * time.Second)
	neighbour.act("is killed", neighbour.kill)
	f.awaitDecoy(j)
	f.awaitHold(j, settleTime, "does not name the rest of its job", func(h *fsm.Hold) bool { return h.KeptBy() != "" })
	f.endRest(j, next)
}

// failMove kills the shepherd while lockersh can open no connection, for longer than the client tries.
func (f *fates) failMove() {
	defer f.endTrial()
	kind := f.drawFamily(makeShape, trapShape, sudoShape)
	kind.connectTries = 1
	j, next := f.startContest(kind, pickOne(f.rng, append(f.hostsOf(agentHost), f.hostsOf(deskHost)[0])))
	j.act("has no descriptors left", func() { j.wrapper.noSockets = true })
	f.hit(j, killShepherd)
	time.Sleep(transport.PlaceKept + f.within(2*time.Second, 5*time.Second))
	j.act("has descriptors again", func() { j.wrapper.noSockets = false })
	f.awaitDecoy(j)
	f.endRest(j, next)
}

// killDecoys leaves a job only a process of root, which has no anchor, and then kills each process that the hold
// names. Only the anchor of the surviving holder keeps the lock.
func (f *fates) killDecoys() {
	for _, b := range []blow{killLockersh, killShepherd} {
		j, next := f.startContest(f.drawFamily(singleShape), pickOne(f.rng, f.hostsOf(agentHost)))
		j.callSudo(forever)
		f.hit(j, b)
		for range 2 {
			f.awaitDecoy(j)
			f.killNamedProcess(j)
			time.Sleep(3 * time.Second)
		}
		f.endRest(j, next)
		f.endTrial()
	}
}

// callSudo gives the command a child that nobody may signal.
func (j *fateJob) callSudo(d time.Duration) {
	j.act("calls sudo", func() {
		j.work.fork(herdtest.Process{Process: herd.Process{Barred: true}}, habit{endAt: time.Now().Add(d)})
		j.update()
	})
}

// returnAfterHangUp is a program that loses all its connections as at an exit. It returns within the grace time.
func (f *fates) returnAfterHangUp() {
	defer f.endTrial()
	j, _ := f.startContest(residentJob, pickOne(f.rng, f.hostsOf(deskHost)))
	j.act("closes all its descriptors, and is stopped", func() {
		j.stop()
		j.wrapper.stealTies()
		for _, c := range j.wrapper.conns {
			_ = c.Close()
		}
	})
	f.awaitHold(j, settleTime, "has no grace time", func(h *fsm.Hold) bool { return h.ReturnBy() != 0 })
	time.Sleep(f.within(0, fateGrace/3))
	j.act("goes on", j.resume)
	time.Sleep(3 * fateGrace)
}

// pinBetweenRenewals lets a job with rare renewals call sudo. The host could be cut off at any time, so the cluster
// must hear of that within pinTime.
func (f *fates) pinBetweenRenewals() {
	defer f.endTrial()
	kind := &holderKind{name: "long", failover: true, ownTerm: shippedTerm, endless: true, shape: singleShape}
	j, _ := f.startContest(kind, pickOne(f.rng, f.hostsOf(agentHost, deskHost)))
	j.callSudo(2 * pinTime)
	time.Sleep(pinTime)
	pinned := f.holdsWhere(func(other *fateJob, h *fsm.Hold) bool { return other == j && h.Pin.Pinned })
	if len(pinned) == 0 {
		f.locked(func() { f.failLocked(j.lock, "UNPROTECTED: %s cannot be paused, and its hold could fail over", j) })
	}
	time.Sleep(pinTime)
}

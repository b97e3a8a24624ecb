package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/herd/herdtest"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/keep"
)

const (
	fateMinRun = 3 * time.Second
	// savedStatus is the runner's exit status after a checkpoint.
	savedStatus = 128 + 41
)

var (
	preemptibleJob = &holderKind{name: "preemptible", failover: true, endless: true, preemptible: true}
	stubbornJob    = &holderKind{name: "stubborn", failover: true, endless: true, preemptible: true, shape: sudoShape}
	savingJob      = &holderKind{name: "saving", failover: true, endless: true, preemptible: true, shape: singleShape, saves: true}
	urgentJob      = &holderKind{name: "urgent", failover: true, endless: true, priority: 1}
)

// saveTime is longer than the notice, which must not end a job that gives way.
func (f *fates) saveTime() time.Duration { return f.notice() + 5*time.Second }

// save is the runner's work when its job gives way. It needs f.mu.
func (j *fateJob) save() {
	j.givesWay = true
	runner := j.work.habits[herdtest.Command]
	runner.told, runner.status, runner.endAt = true, savedStatus, time.Now().Add(j.host.saveTime())
	j.update()
}

// startYielder starts a preemptible job on a host with an agent, and a standby that waits on a server.
func (f *fates) startYielder() (j, standby *fateJob) {
	j = f.startHolder(pickOne(f.rng, []*holderKind{preemptibleJob, stubbornJob, savingJob}), pickOne(f.rng, f.hostsOf(agentHost)))
	return j, f.startTrial(preemptibleJob, pickOne(f.rng, f.hostsOf(serverHost)))
}

// preempt sends an urgent job, while the holder may be out of reach. The urgent job must be the next to work.
func (f *fates) preempt() {
	defer f.endTrial()
	j, standby := f.startYielder()
	time.Sleep(f.within(0, 2*fateMinRun))
	cut := f.chance(2)
	if cut {
		f.excuse(excuses{urgent: urgentJob, silent: []*fateHost{j.host}, switchOff: j.host})
		f.isolate(j.host)
	} else {
		f.excuse(excuses{urgent: urgentJob})
	}
	urgent := f.startTrial(urgentJob, standby.host)
	if cut {
		time.Sleep(f.within(0, 3*f.term))
		f.repair()
	}
	f.awaitStart(urgent, f.saveTime()+f.failoverBound())
	f.locked(func() {
		if standby.fence() != 0 && standby.fence() < urgent.fence() {
			f.failLocked(trialLock, "OVERTAKEN: %s has got the lock before %s", standby, urgent)
		}
	})
}

// preemptPool fills a pool with preemptible jobs of several priorities, and sends a job that needs some slots. Either
// exactly as many jobs give way as it needs, the lowest first, or none does.
func (f *fates) preemptPool() {
	defer f.endTrial()
	const slots = 4
	member := func(name string, priority int32, take int) *holderKind {
		return &holderKind{name: name, failover: true, endless: true, preemptible: true, slots: slots, take: uint32(take), priority: priority}
	}
	kind := member("urgent", 1, 1+f.rng.IntN(3))
	var jobs, lower []*fateJob
	for range slots {
		j := f.startHolder(member("pooled", f.rng.Int32N(4)-1, 1), pickOne(f.rng, f.hosts))
		jobs = append(jobs, j)
		if j.priority < kind.priority {
			lower = append(lower, j)
		}
	}
	slices.Reverse(lower) // among equals, the newest job gives way first
	slices.SortStableFunc(lower, func(a, b *fateJob) int { return int(a.priority - b.priority) })
	time.Sleep(fateMinRun + time.Second)
	f.excuse(excuses{urgent: kind})
	urgent := f.startTrial(kind, pickOne(f.rng, f.hosts))
	var victims []*fateJob
	if len(lower) >= int(kind.take) {
		victims = lower[:kind.take]
		f.awaitStart(urgent, settleTime+f.notice())
	}
	time.Sleep(2 * time.Second)
	f.locked(func() {
		for _, j := range jobs {
			if f.losses[j.fence()] && !slices.Contains(victims, j) {
				f.failLocked(trialLock, "KILLED: %s has given way, although %s needs only the slots of %v", j, urgent, victims)
			}
		}
	})
}

// vacate is lockctl drain --move. It must cost no job that has not agreed to it.
func (f *fates) vacate() {
	defer f.endTrial()
	j, standby := f.startYielder()
	h := j.host
	f.excuse(excuses{vacated: h})
	f.order(fsm.Pause{Scope: fsm.ScopeHost, Name: h.name, By: "operator"})
	f.order(fsm.Vacate{Host: h.name, By: "operator"})
	f.awaitStart(standby, f.saveTime()+settleTime)
	f.order(fsm.Unpause{Scope: fsm.ScopeHost, Name: h.name})
}

var movableJob = &holderKind{name: "movable", failover: true, endless: true, shape: makeShape}

// moveJob is lockctl checkpoint and lockctl restart. No waiter may get the lock between the two. On its new host,
// the job must fail over like any other.
func (f *fates) moveJob() {
	defer f.endTrial()
	j, next := f.startContest(movableJob, pickOne(f.rng, f.hostsOf(agentHost)))
	f.excuse(excuses{broken: j})
	suspend := fsm.Suspend{Fence: j.fence(), By: "operator", Context: "file", ContextID: "id"}
	f.order(suspend)
	if f.chance(2) { // otherwise the program that has saved the job is killed, and lockersh must end the job
		f.hit(j, blow{"the saved processes are killed", func(j *fateJob) { j.work.killAll(); j.update() }})
	}
	f.awaitJobs(f.notice(), fmt.Sprintf("%s goes on after its checkpoint", j), func() bool { return j.gone })
	suspend.Ended = true
	f.order(suspend)
	time.Sleep(f.within(0, f.term*3/2))

	fence := j.fence()
	if f.chance(2) {
		failed := f.restart(fence)
		f.locked(func() {
			f.noteLocked(trialLock, "%s is killed before it runs", failed)
			failed.kill()
		})
		time.Sleep(time.Second)
		fence = failed.fence()
	}
	moved := f.restart(fence)
	if f.chance(3) { // nothing would pause this job, so its lock must stay
		f.locked(func() {
			f.noteLocked(trialLock, "%s runs before its lockersh has taken the hold over", moved)
			moved.startCommand()
		})
		f.cutOff(moved.host)
		time.Sleep(f.failoverBound())
		return
	}
	f.locked(func() { moved.runIn(moved.wrapper, moved.runMoved) })
	time.Sleep(f.within(time.Second, f.term))
	f.locked(func() {
		if !next.waits() || !moved.works() {
			f.failLocked(trialLock, "OVERTAKEN: %s does not continue the work of %s", moved, j)
		}
	})
	f.cutOff(moved.host)
	f.awaitStart(next, f.failoverBound())
}

// restart gives a suspended hold to a new job, whose lockersh does not run yet.
func (f *fates) restart(suspended fsm.Fence) (j *fateJob) {
	h := pickOne(f.rng, f.hostsOf(agentHost))
	f.locked(func() { j = f.newJob(movableJob, trialLock, h, nil, f.rng) })
	ctx, cancel := context.WithTimeout(f.ctx, settleTime)
	defer cancel()
	process := fsm.Process{Host: h.name, Boot: j.shepherd.kernel.boot.String(), PID: j.shepherd.pid, Start: 1}
	res, err := h.node.Submit(ctx, fsm.Resume{Fence: suspended, ContextID: "id", By: "operator", Owner: j.id, Process: process, Autounlock: true})
	f.locked(func() {
		j.grant = client.Grant{Locks: []string{trialLock}, Fence: uint64(res.Fence), Since: j.shepherd.kernel.uptime()}
		if err != nil || res.Code != fsm.Granted {
			f.failLocked(trialLock, "STUCK: %s cannot take over fence %d: %v %v %s", j, suspended, err, res.Code, res.Reason)
		}
	})
	return j
}

// runMoved is the main function of lockersh for a job of lockctl restart.
func (j *fateJob) runMoved() error {
	h, o := j.newHandle(j.wrapper), j.holdOptions(j.wrapper)
	adoption := keep.Adoption{Terms: holder.MovedTerms(o.Failover, o.Notice), Options: o, Grant: j.grant}
	h.process.do(func() {
		j.work.handle = h
		j.startCommand()
	})
	bequeath := func() { h.process.do(func() { j.work.will = &adoption.Terms }) }
	exit, err := adoption.RunMoved(j.host.ctx, h.Job(), bequeath, h.frontend)
	if err == nil {
		h.process.do(func() { j.host.judgeExit(j, exit.Status) })
	}
	return err
}

package simulation

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file is the model of the runner, and of lockctl checkpoint and lockctl restart.

// fateRunner has the trouble of a job's checkpoints.
type fateRunner struct {
	hangs   bool      // the next checkpoint never ends
	hung    time.Time // since when
	unsaved bool      // it has sent SIGTERM in place of a checkpoint
}

// checkpointFails needs f.mu. Some jobs can never be saved, as with a GPU.
func (j *fateJob) checkpointFails() bool { return j.host.cannotSave > 0 || j.plan.dice%4 == 2 }

// hangCheckpoint brings a drain half of the time, because few jobs have to give way by chance.
func (b blow) hangCheckpoint() {
	b.job.runner.hangs = true
	if b.job.plan.dice%2 == 0 {
		faultNamed("drain").strike(b)
	}
}

// saveOrEnd is batch.Drain, which also cancels the job. It needs f.mu.
func (j *fateJob) saveOrEnd() {
	j.order(jobtree.Order{Cancel: batch.Drain})
	j.save()
}

// save is the runner's work when its job gives way. That may take longer than the notice, and the work may finish
// meanwhile. It needs f.mu.
func (j *fateJob) save() {
	j.givesWay = true
	runner, saved := j.work.habits[jobtreetest.Command], time.Now().Add(between(j.rng, 0, j.host.notice()+5*time.Second))
	switch {
	case !saved.Before(runner.endAt):
	case j.runner.hangs:
		j.host.note(j.lock, "the checkpoint of %s hangs", j)
		j.host.reached["call checkpoint-hangs"] = true
		j.runner.hung, runner.endAt = time.Now(), time.Now().Add(forever)
		j.host.after(saveTime+j.host.notice()+2*settleTime, j.update)
	case j.checkpointFails():
		j.host.note(j.lock, "the checkpoint of %s fails", j)
		j.host.reached["call checkpoint-fails"], j.runner.unsaved = true, true
		if j.mayStayUnsaved() {
			j.host.fail(j.lock, "KILLED: %s cannot be saved, and should run on", j)
		}
		runner.told, runner.status, runner.endAt = true, 128+int(syscall.SIGTERM), saved
		if j.plan.shape == trapShape {
			runner.status = 0
		}
	default:
		runner.told, runner.status, runner.endAt = true, savedStatus, saved
	}
	j.update()
}

// isSavedAtTerm lets the runner save its job at the first SIGTERM, unless that job is paused or cannot be saved. It needs f.mu.
func (j *fateJob) isSavedAtTerm() bool {
	runner := j.work.habits[jobtreetest.Command]
	if !j.saves || j.noRun || !commandRuns(j) || runner.told || j.checkpointFails() || j.runner.hangs {
		return false
	}
	runner.told, runner.status, runner.endAt = true, savedStatus, time.Now().Add(100*time.Millisecond)
	j.update()
	return true
}

// canMove is true only while the node can do its part.
func canMove(j *fateJob) bool {
	plain := allAmong([]string{lockOption, "failover", "long-failover", "slow-failover", "log", "priority", "timeout", "try", "connect-tries", "kill-rest", "slots", "take", "shared"}, j.options...) == nil
	free := commandRuns(j) && !j.pins() && j.inner == nil && !j.saved
	return plain && free && j.host.node != nil && !j.hinderedSince(time.Now())
}

// move saves a job, and restarts it on some host when the fault's time is over.
func (b blow) move() {
	j, to := b.job, pickOne(b.rng, b.hostsOf(agentHost))
	j.saved = true
	suspend := schema.Suspend{Fence: j.fence(), By: operator, Context: "file", ContextID: "id"}
	b.inBackground(func() {
		result := b.submit(suspend)
		if result.Code != schema.Done {
			return
		}
		if b.chance(2) { // otherwise the program that has saved the job is killed, and lockersh must end the job
			b.locked(func() {
				j.cutShort = true
				j.work.killAll()
				j.update()
			})
		}
		hasEnded := b.awaitEnd(j)
		if !hasEnded {
			return
		}
		suspend.Ended = true
		b.submit(suspend)
		_ = ctxtime.Sleep(b.ctx, b.lasts/4)
		b.restart(suspend.Fence, to)
	})
}

// awaitEnd gives up if the job has a process that never ends.
func (f *fates) awaitEnd(j *fateJob) (hasEnded bool) {
	for isEndless := false; !isEndless; {
		select {
		case <-j.over:
			return true
		case <-f.ctx.Done():
			return false
		case <-time.After(time.Minute):
			f.locked(func() { isEndless = j.work.hasEndlessWork() })
		}
	}
	return false
}

// restart gives a suspended hold to a new job. The command runs before its lockersh has taken the hold over.
func (b blow) restart(suspended schema.Fence, h *fateHost) {
	var j *fateJob
	var n *simNode
	b.locked(func() {
		if h.node != nil {
			n, j = h.node, b.newJob(b.job.holderKind, b.job.plan, h, nil)
			j.moved, j.grant = true, locker.Grant{Locks: []string{j.lock}, Slots: b.job.grant.Slots, Since: h.kernel.uptime()}
		}
	})
	if j == nil {
		return
	}
	process := schema.Process{Host: h.name, Boot: j.shepherd.kernel.boot.String(), PID: j.shepherd.pid, Start: 1}
	res, err := n.Submit(b.ctx, schema.Resume{Fence: suspended, ContextID: "id", By: operator, Owner: j.owner, Process: process, Autounlock: true})
	b.locked(func() {
		if err != nil || res.Code != schema.Granted || !j.wrapper.runs() || !j.shepherd.runs() || j.cutShort {
			j.kill()
			return
		}
		j.grant.Fence = uint64(res.Fence)
		j.startCommand()
		j.runIn(j.wrapper, j.runMoved)
	})
}

// runMoved is the main function of lockersh for a job of lockctl restart.
func (j *fateJob) runMoved() error {
	h, o := j.newHandle(j.wrapper), j.holdOptions(j.wrapper)
	adoption := keep.Adoption{Terms: holder.MovedTerms(o.Failover, o.Notice), Options: o, Grant: j.grant}
	h.process.do(func() {
		j.work.handle = h
		j.update()
	})
	prepareTakeover := func() { h.process.do(func() { j.prepareTakeover(adoption.Terms) }) }
	exit, err := adoption.RunMoved(j.host.ctx, h.Job(), prepareTakeover, h.frontend)
	if err == nil {
		h.process.do(func() { j.host.judgeExit(j, exit.Status) })
	}
	return err
}

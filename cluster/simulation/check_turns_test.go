package simulation

import (
	"maps"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the rule of fair pools, and the precedence of a job that continues from a checkpoint.

// takesTurns reports whether the job's pool has been fair at some moment of its wait.
func (j *fateJob) takesTurns() bool {
	return j.lender() == nil && j.host.pool(j.lock).fair.wasSo(j.task.asked, time.Now())
}

// noteLines is called after each entry.
func (f *fates) noteLines(m *fsm.Machine) {
	if !slices.ContainsFunc(m.Pools(), func(p *schema.SetSlots) bool { return p.Fair }) {
		return
	}
	for _, w := range m.SnapshotOfClaims().Waits() {
		if p := f.processOf(w.Request.Process); p != nil && w.Admitted > p.job.admitted {
			p.job.admitted, p.job.joinedLine = w.Admitted, time.Now()
		}
	}
}

// mayHaveBeenDeferred reports whether a fair pool may have admitted the job later than it has asked. That takes another job of its
// user, or a time in which the job itself was out of the queue.
func (j *fateJob) mayHaveBeenDeferred() bool {
	asked, now := j.task.asked, time.Now()
	sharesPortion := slices.ContainsFunc(j.host.allJobs, func(r *fateJob) bool {
		hasHeld := r.hasHad(func(h *holdFate) bool { return !h.endedOrNow().Before(asked) })
		hasWaited := !r.task.asked.IsZero() && !r.endedBefore(asked) || r.mayBeQueued()
		isOfUser := j.competesWith(r) && r.user() == j.user()
		return isOfUser && (hasHeld || hasWaited)
	})
	wasOutOfQueue := j.host.drained.wasSo(asked, now) || j.lacksSlots(asked, now) || j.task.lackedTasks
	return j.takesTurns() && (sharesPortion || wasOutOfQueue)
}

// mayUsePriority is false in a pool that has been fair throughout the job's wait, unless there is a job to preempt.
func (j *fateJob) mayUsePriority() bool {
	return j.host.pool(j.lock).inOrder.wasSo(j.task.asked, time.Now()) || j.hasRival(func(r *fateJob) bool { return r.has("preemptible") })
}

// judgeTurn lets no job begin before a waiter of another user, if the job's user has had the whole fair pool since before
// the job's request, and until after the waiter's.
func (f *fates) judgeTurn(j *fateJob) {
	isPlain := func(r *fateJob) bool { return r.parent == nil && len(r.locks()) == 1 && !r.saves }
	if !isPlain(j) || !j.takesTurns() || f.pool(j.lock).inOrder.wasSo(j.task.asked, time.Now()) {
		return
	}
	for _, r := range f.jobs {
		isWaiting := j.isRival(r) && r.isQueued() && !r.task.arrived.IsZero() && !r.hasHad(func(*holdFate) bool { return true })
		if !isWaiting || !isPlain(r) || r.user() == j.user() || r.hasHadPoolLimit(r.task.asked) {
			continue
		}
		slots := 0
		for _, h := range f.holds {
			isOfUser := h.job != nil && j.competesWith(h.job) && h.job.user() == j.user() && slices.Contains(h.Locks, j.lock)
			if isOfUser && !h.job.request.Shared && h.granted.Before(j.task.asked) && h.endedOrNow().After(later(r.task.arrived, j.task.arrived)) {
				slots += h.job.size()
			}
		}
		if slots >= fateSlots {
			j.charge.passed = r
			f.demandExcuse(passExcuses, j, j.hold(), "OVERTAKEN: %s begins before %s, although its user has had the whole fair pool", j, r)
		}
	}
}

// mayContinue reports whether the job has named its checkpoints, and another call of the same command line has had the lock.
func (j *fateJob) mayContinue() bool {
	return j.has("checkpoint-every") && !j.has("preemptible") && slices.ContainsFunc(j.host.allJobs, func(r *fateJob) bool {
		return r != j && j.hasCommandLineOf(r) && r.lastHold().job != nil
	})
}

// savedHold returns the earlier hold whose checkpoint the job finds, or nil. It needs f.mu.
func (j *fateJob) savedHold() (last *holdFate) {
	for _, h := range j.host.holds {
		isOwn := h.job != nil && h.job != j && j.hasCommandLineOf(h.job) && h.hasHadWork()
		isLatest := last == nil || h.Fence > last.Fence
		if isOwn && h.Fence < j.fence() && isLatest {
			last = h
		}
	}
	if last != nil && last.job.finished {
		return nil
	}
	return last
}

func (h *holdFate) hasHadWork() bool {
	return h.job != nil && h == h.job.lastHold() && !h.job.began.IsZero() && !h.job.noRun
}

// judgeContinuation wants no other work between a job that continues and the hold that has saved it. It needs f.mu.
func (f *fates) judgeContinuation(j *fateJob, saved *holdFate) {
	for _, fence := range slices.Sorted(maps.Keys(f.holds)) {
		other := f.holds[fence]
		isBetween := fence > saved.Fence && fence < j.fence() && slices.Contains(other.Locks, j.lock)
		if isBetween && other.hasHadWork() && !j.has("preemptible") {
			f.fail(j.lock, "INTRUDED: %s continues, although %s has had the lock since its checkpoint", j, other.job)
		}
	}
}

func (j *fateJob) hasCommandLineOf(r *fateJob) bool {
	return r.lock == j.lock && r.plan.dice == j.plan.dice && r.plan.length == j.plan.length
}

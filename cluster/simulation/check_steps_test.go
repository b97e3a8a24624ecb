package simulation

import (
	"slices"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the promises about the waiting steps of a job that is ended. Everything here needs f.mu.

// cancelledStep is the goal that the table cancels a step together with its job.
const cancelledStep = "call cancelled-step"

// takingCauses end a job from outside, whatever its status.
var takingCauses = []schema.Cause{schema.CauseBroken, schema.CauseLimit, schema.CauseLease, schema.CauseFailover, schema.CauseReplaced}

// enclosingHold returns the zero value unless the job is a step.
func (j *fateJob) enclosingHold() *holdFate {
	switch {
	case j.outer != nil:
		return j.outer.hold()
	case j.isInner() && j.parent != nil:
		return j.parent.hold()
	}
	return &noHold
}

// wasCutShort is false for a job that runs on, or that has ended by itself and has told the cluster so.
func (h *holdFate) wasCutShort() bool {
	if h.job == nil {
		return false
	}
	isOver := h.over || h.Lingers()
	wasKilled := h.job.cutShort || h.job.toldOfLoss || h.reportedDead
	lostCommand := (h.job.cutShort || h.job.toldOfLoss) && !commandLives(h.job) // its leftovers may keep the hold
	hasEnded := isOver && wasKilled || lostCommand
	hasDied := hasEnded && !h.succeeded
	return h.endedBy(takingCauses...) || hasDied
}

// orphanExcuses let the table cancel a waiter that no operator has chosen.
var orphanExcuses = []excuse{
	{"../../fsm/jobs/calls.go", "The steps are cancelled, except those that wait for one of the job's own locks", func(j *fateJob, _ *holdFate) bool {
		h := j.enclosingHold()
		return h.wasCutShort() && !overlap(j.locks(), h.Locks)
	}},
}

// judgeOrphans wants the steps out of the queues when their job's lock is taken away. A step may arrive later in the same entry.
func (f *fates) judgeOrphans(m *fsm.Machine, events []schema.Event) {
	for i, e := range events {
		h := f.holds[e.Fence]
		endsJob := e.Kind == schema.EventEnding || e.Kind == schema.EventReleased
		if h == nil || !endsJob || !slices.Contains(takingCauses, e.Cause) {
			continue
		}
		for _, w := range m.Snapshot().Waits() {
			isNew := slices.ContainsFunc(events[i:], func(later schema.Event) bool { return later.QueueNumber == w.QueueNumber })
			if slices.Contains(w.Request.Inside, h.AsOuter()) && !overlap(w.Request.Locks, h.Locks) && !isNew {
				f.fail(w.Request.Locks[0], "STUCK: %s stays in the queue, although its job %s is ended", w.Request.Owner, h.job)
			}
		}
	}
}

// isKilledStep leaves the result of a step to its job.
var isKilledStep = excuse{"../../fsm/jobs/calls.go", "The step has not failed, because the job's status decides", func(j *fateJob, _ *holdFate) bool {
	h := j.enclosingHold()
	jobRan := h.job != nil && !h.endedOrNow().Before(j.vanished)
	return j.began.IsZero() && j.cutShort && jobRan
}}

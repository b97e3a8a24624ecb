package fsm

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file gives a job that is ended one failure: see Steps in the package comment. Its waiting steps are cancelled, and
// a step that is killed while it waits leaves the result to its job.

// formatOneFailure is the first format with the rules of this file.
const formatOneFailure = 16

// signalled is the exit status above which a shell reports a signal.
const signalled = 128

// cutJob is a job that the present command has cut short.
type cutJob struct {
	hold *schema.Hold
	by   string
}

// isCutShort reports whether a job was ended from outside. One that has finished may have left steps behind on purpose.
func isCutShort(h *schema.Hold, cause schema.Cause, exit schema.Exit) bool {
	switch cause {
	case schema.CauseBroken, schema.CauseLimit, schema.CauseLease, schema.CauseFailover, schema.CauseReplaced:
		return true
	}
	status, known := exit.Status()
	wasKilled := status > signalled || !known && cause == schema.CauseProcessGone
	return wasKilled && h.Details().Job.Judge(cause, exit) == schema.VerdictFailed
}

// noteEnd follows the notice or the end of a hold. Its steps stay until cancelOrphans, because the caller may still use them.
func (m *Machine) noteEnd(h *schema.Hold, cause schema.Cause, by string, exit schema.Exit) {
	if m.format >= formatOneFailure && m.hasWaitingSteps(h) && isCutShort(h, cause, exit) {
		m.cutJobs = append(m.cutJobs, cutJob{h, cmp.Or(by, h.Owner)})
	}
}

// noteKill is noteEnd for a job that was killed, and whose hold other processes keep. Its waiting steps may be these processes.
func (m *Machine) noteKill(h *schema.Hold) {
	if m.hasWaitingSteps(h) {
		m.cutJobs = append(m.cutJobs, cutJob{h, h.Owner})
	}
}

// certainSteps returns the waiters that belong to a job without naming it in Extras.Inside.
func (m *View) certainSteps(h *schema.Hold) []*claim {
	if m.format < schema.FormatAncestors {
		return nil
	}
	return m.within[h.Fence]
}

func (m *View) hasWaitingSteps(h *schema.Hold) bool {
	return len(m.deadlocks.inner[h.AsOuter()])+len(m.certainSteps(h)) > 0
}

// cancelOrphans cancels the waiting steps of the jobs that were cut short. A step that waits for one of its job's own locks
// stays, because it may be meant to follow the job.
func (m *Machine) cancelOrphans() {
	for len(m.cutJobs) > 0 {
		job := m.cutJobs[0]
		m.cutJobs = m.cutJobs[1:]
		var orphans []schema.QueueNumber
		for _, c := range slices.Concat(m.deadlocks.inner[job.hold.AsOuter()], m.certainSteps(job.hold)) {
			follows := slices.ContainsFunc(c.locks(), func(name string) bool { return slices.Contains(job.hold.Locks, name) })
			if !follows {
				orphans = append(orphans, c.wait.QueueNumber)
			}
		}
		slices.Sort(orphans)
		m.cancel(schema.Cancel{QueueNumbers: slices.Compact(orphans), By: job.by})
	}
}

// jobHasResult reports whether a waiter is a step of a job that will have a result, or has just failed.
func (m *Machine) jobHasResult(w *schema.Wait) bool {
	if m.format < formatOneFailure {
		return false
	}
	reports := func(h *schema.Hold) bool { return h.Call.Stated() || h.Details().Job.Reports }
	return slices.ContainsFunc(w.Request.Inside, func(o schema.Outer) bool {
		if c := m.finder().outerHold(o); c != nil {
			return !c.isPlaceless() && reports(c.hold)
		}
		return slices.ContainsFunc(m.cutJobs, func(job cutJob) bool { return job.hold.AsOuter() == o && reports(job.hold) })
	})
}

// isKilledStep reports whether a failed call is a step whose wait a signal or its caller's death has ended. The table
// cannot tell whether the job is ending too, since a signal reaches the steps first. So the job's status decides.
func (m *Machine) isKilledStep(c *schema.GiveUp, w *schema.Wait) bool {
	status, _ := c.Exit.Status()
	return (c.Lost || status > signalled) && m.jobHasResult(w)
}

// excuse makes the table ignore the later reports of a step that has ended for good.
func (m *Machine) excuse(w *schema.Wait) {
	if a := &w.Request; a.Call.Stated() && a.ID != (schema.RequestID{}) {
		m.turns.note(turn{who: claimant{a.Owner, a.ID}, cancelled: w.Ask, cancelledBy: a.Owner, at: m.now})
	}
}

// isExcused reports whether the request of a failed call was cancelled or excused before. The report may lack its Ask.
func (m *Machine) isExcused(c *schema.GiveUp) bool {
	v, _ := m.turns.get(claimant{c.Owner, c.ID})
	return m.format >= formatOneFailure && c.ID != (schema.RequestID{}) && v.cancelledBy != ""
}

// isEnded reports whether a hold has notice for a cause that cuts its job short.
func (m *Machine) isEnded(f schema.Fence) bool {
	h := m.Hold(f)
	return m.format >= formatOneFailure && h != nil && h.Ending != nil && isCutShort(h, h.Ending.Cause, schema.ExitUnknown)
}

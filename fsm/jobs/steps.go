package jobs

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file gives a job that is cut short one failure, although its running steps are killed with it. A signal reaches the
// steps first, and nothing shows yet that their job is ending. So their failures open, and close when the job's failure is known.

// formatKilledSteps is the first format with the rules of this file.
const formatKilledSteps = 16

// killedTogether is the longest time between the end of a job, and that of a step which was killed with it.
const killedTogether = schema.Millis(30_000)

// isStopStatus is true after SIGHUP, SIGINT, SIGKILL and SIGTERM. Other signals are the step's own fault.
func isStopStatus(status uint8) bool {
	return status == 129 || status == 130 || status == 137 || status == 143
}

// killedIn returns the fence of the run's job if the run is a step that was stopped from outside, and else 0.
func (r *Run) killedIn() schema.Fence {
	status, known := r.Exit.Status()
	endedItself := r.Cause == schema.CauseOwner || r.Cause == schema.CauseProcessGone
	hasVanished := !known && r.Cause == schema.CauseProcessGone
	wasStopped := known && isStopStatus(status)
	if hasVanished || endedItself && wasStopped {
		return r.within
	}
	return 0
}

// reportsKill reports whether the run's client has lived to report a SIGKILL. A kill of a whole job would have ended the client too.
func (r *Run) reportsKill() bool { return r.Cause == schema.CauseOwner && r.Exit == schema.Exited(137) }

func (r *Run) isCutShort() bool { return r.Fence != 0 && r.Job.IsCutShort(r.Cause, r.Exit) }

// diedWith reports whether all failures of the entry are steps that were killed together with a job.
func (f openFailure) diedWith(job *Run) bool {
	if f.last.reportsKill() && job.reportsKill() { // a script passes on the status of a step that was killed alone, as for its memory
		return false
	}
	return f.killedIn == job.Fence && job.Ended <= f.since+killedTogether && f.last.Ended <= job.Ended+killedTogether
}

// stepLinks lets a job that was cut short and its killed steps find each other.
func (j *Result) stepLinks() (list []link) {
	for _, f := range j.entries().open {
		if f.killedIn != 0 {
			list = append(list, link{kind: killedInJob, number: uint64(f.killedIn)})
		}
		if f.last.isCutShort() {
			list = append(list, link{kind: cutShort, number: uint64(f.last.Fence)})
		}
	}
	return list
}

// closeKilledSteps follows the failure of a run, which may be such a job, such a step, or both.
func (k *Clerk) closeKilledSteps(run *Run) {
	if k.Format < formatKilledSteps {
		return
	}
	if run.isCutShort() {
		k.closeStepsOf(run)
	}
	if job := k.results.cutShortRun(run.killedIn()); job != nil {
		k.closeStepsOf(job)
	}
}

// cutShortRun returns the open failure of a job that was cut short, or nil. Each of its locks has a copy of that run.
func (rs *Book) cutShortRun(fence schema.Fence) *Run {
	for _, id := range rs.linkedJobs(link{kind: cutShort, number: uint64(fence)}) {
		for _, f := range rs.byLock[id.Lock][id].entries().open {
			if f.last.Fence == fence {
				return f.last
			}
		}
	}
	return nil
}

func (k *Clerk) closeStepsOf(job *Run) {
	for _, id := range k.results.linkedJobs(link{kind: killedInJob, number: uint64(job.Fence)}) {
		k.closeFailures(id, remedy{byJobsEnd, job})
	}
}

// linkedJobs is sorted, because a ledger keeps the order of the closed failures.
func (rs *Book) linkedJobs(l link) (ids []schema.JobID) {
	for j := range rs.linked[l] {
		ids = append(ids, j.JobID)
	}
	slices.SortFunc(ids, schema.JobID.Compare)
	return ids
}

package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

func twinUnfinished(r schema.Run) bool {
	_, known := r.Exit.Status()
	return r.Job.Resumes && r.Job.Judge(r.Cause, r.Exit) != schema.VerdictSucceeded && (!known || r.Cause.Interrupts())
}

func twinCounts(r schema.Run) bool {
	return r.Exit != schema.Unstarted(127) && (!r.Job.Resumes || r.Begun || twinUnfinished(r) || r.Job.Judge(r.Cause, r.Exit) == schema.VerdictSucceeded)
}

// lastRunOf returns the latest run of a job with checkpoints. All such jobs of a script have one user.
func (t *twin) lastRunOf(job schema.Job, lock string) (last schema.Run, found bool) {
	for _, r := range t.lastRuns(lock) {
		if job.Resumes && r.Job == job && twinCounts(r) {
			last, found = r, true
		}
	}
	return last, found
}

func twinMayContinue(a schema.Acquire) bool {
	return a.Job.Resumes && a.PreemptAfter == 0 && a.Parent() == 0 && a.Mode == schema.Exclusive && (a.Choice == schema.All || len(a.Locks) == 1)
}

// continues reports whether a waiter's job is open under a lock for which other work waits.
func (t *twin) continues(a schema.Acquire, lock string) bool {
	last, ran := t.lastRunOf(a.Job, lock)
	first := slices.IndexFunc(t.holds, func(h schema.Hold) bool { return slices.Contains(h.Locks, lock) })
	open := ran && twinUnfinished(last) || first >= 0 && t.holds[first].Details().Job == a.Job
	if t.format >= 13 {
		open, _ = t.precedence(a.Job, lock)
	}
	return open && slices.ContainsFunc(t.waits, func(o schema.Wait) bool {
		return slices.Contains(o.Request.Locks, lock) && !(twinMayContinue(o.Request) && o.Request.Job == a.Job)
	})
}

// precedence says whether a job has saved work under a lock, with fewer than three setbacks since its last progress.
func (t *twin) precedence(job schema.Job, lock string) (has, known bool) {
	runs := slices.Clone(t.lastRuns(lock))
	failed, ended := 0, 0
	for _, r := range runs {
		if r.Job.Resumes && r.Job.Digest != 0 && r.Job.Judge(r.Cause, r.Exit) != schema.VerdictSucceeded && !r.Job.Saved(r.Cause, r.Exit) {
			failed++
		}
		if r.Job == job {
			ended++
		}
	}
	if first := slices.IndexFunc(t.holds, func(h schema.Hold) bool { return slices.Contains(h.Locks, lock) }); first >= 0 {
		d := t.holds[first].Details()
		runs = append(runs, schema.Run{Job: d.Job, Cause: schema.CauseProcessGone, Begun: d.CheckpointTurn != 0, Checkpoint: d.Checkpoint})
	}
	runs = slices.DeleteFunc(runs, func(r schema.Run) bool { return r.Job != job })
	setbacks, last := 0, uint64(0)
	for i, r := range runs {
		saved := job.Saved(r.Cause, r.Exit)
		switch {
		case job.Judge(r.Cause, r.Exit) == schema.VerdictSucceeded, !saved && r.Begun && r.Checkpoint == 0:
			has, setbacks, last = false, 0, 0
		case saved, r.Begun && r.Cause.Interrupts() && r.Checkpoint != last:
			has, setbacks, last = true, 0, r.Checkpoint
		case r.Begun:
			has, setbacks, last = twinUnfinished(r), setbacks+1, r.Checkpoint
		case has:
			setbacks++
		}
		if i == ended-1 && setbacks > 0 && failed == schema.MaxRuns {
			return false, true
		}
	}
	return has && setbacks < 3, len(runs) > 0
}

// advanceSaved marks the waiters for the locks of a job that was saved on request.
func (t *twin) advanceSaved(h schema.Hold) {
	for i, w := range t.waits {
		a := w.Request
		if twinMayContinue(a) && slices.ContainsFunc(a.Locks, func(lock string) bool { return slices.Contains(h.Locks, lock) && t.continues(a, lock) }) {
			t.waits[i].Continues, t.waits[i].Deferred = true, false
		}
	}
}

// hasMarkOfFormat12 reports whether an upgrade could take Continues from a waiter. The twin would do that at once,
// and the table at the next change of the waiter's lock.
func (s *script) hasMarkOfFormat12() bool {
	isMarked := func(c *claim) bool { return c.wait.Continues }
	return s.table != nil && s.table.format == schema.FormatContinuations && slices.ContainsFunc(s.table.waits.claims, isMarked)
}

func (t *twin) advanceContinuations() {
	moved := false
	for i, w := range t.waits {
		a := w.Request
		keepsMark := func(lock string) bool {
			has, known := t.precedence(a.Job, lock)
			return has || !known
		}
		if t.format >= 13 && w.Continues && !slices.ContainsFunc(a.Locks, keepsMark) {
			t.waits[i].Continues, moved = false, true
			t.waits[i].Deferred = t.takesTurns(w) && w.Admitted == 0 && !t.neverDeferred(t.waits[i])
		}
		if t.format >= 12 && !w.Continues && twinMayContinue(a) && slices.ContainsFunc(a.Locks, func(lock string) bool { return t.continues(a, lock) }) {
			t.waits[i].Continues, t.waits[i].Deferred, moved = true, false, true
		}
	}
	if moved {
		t.settle()
		t.settleParts()
		t.displace()
		t.advanceContinuations()
	}
}

func (t *twin) beginning(h schema.Hold, continues bool) (intruder string, startedOver bool) {
	job := h.Details().Job
	for _, lock := range h.Locks {
		if h.ShareOf(lock).Mode != schema.Exclusive {
			continue
		}
		own, ran := t.lastRunOf(job, lock)
		startedOver = startedOver || !continues && ran && own.Job.Judge(own.Cause, own.Exit) != schema.VerdictSucceeded
		other, saved := "", false
		for _, r := range t.lastRuns(lock) {
			switch isOwn := job.Resumes && r.Job == job; {
			case !twinCounts(r):
			case isOwn:
				other, saved = "", twinUnfinished(r)
			case !saved && r.Job.Resumes && r.UserName() == h.UserName():
				other = ""
			default:
				other = r.Owner
			}
		}
		if continues && h.Details().PreemptAfter == 0 && intruder == "" {
			intruder = other
		}
	}
	return intruder, startedOver
}

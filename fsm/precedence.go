package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// savedWork sums up the runs of a series.
type savedWork struct {
	open       bool   // a checkpoint waits to be continued
	checkpoint uint64 // its time, if the holder has told it
	setbacks   int
}

// after adds a run. A save on request is no setback, and neither is the loss of a host after a new checkpoint.
// A crash after a new checkpoint is one, because a job can repeat that for ever.
func (s savedWork) after(r *schema.Run) savedWork {
	switch {
	case r.Succeeded():
		return savedWork{}
	case r.Job.Saved(r.Cause, r.Exit):
		return savedWork{open: true, checkpoint: r.Checkpoint}
	case !r.Begun && s.open: // the restore has failed
		s.setbacks++
		return s
	case !r.Begun: // a further host has learned the job's status
		return s
	case r.Checkpoint == 0:
		return savedWork{}
	case r.Cause.Interrupts() && r.Checkpoint != s.checkpoint:
		return savedWork{open: true, checkpoint: r.Checkpoint}
	}
	return savedWork{open: r.Unfinished(), checkpoint: r.Checkpoint, setbacks: s.setbacks + 1}
}

// hasPrecedence reports whether the waiters of a job go first. A running job is judged as if it crashed now,
// because a failover ends its hold and grants the lock in one step.
//
// A job has no precedence in these cases:
//
//   - It has no checkpoint yet.
//   - It has no --checkpoint-every, and is running. It has precedence only from a save until the restore.
//   - It has --preemptible, and so has agreed that other jobs go first.
//   - It keeps crashing, which usually means three failed runs in a row.
func (m *Machine) hasPrecedence(l *lock, job schema.Series) bool {
	var work savedWork
	for _, r := range m.Runs(l.name) {
		if r.Series() == job {
			work = work.after(r)
		}
	}
	if work.setbacks > 0 && onlyFailedSeries(m.Runs(l.name)) {
		return false
	}
	if first := l.holders.head; first != nil && first.claim.hold.Series() == job {
		d := first.claim.hold.Details()
		work = work.after(&schema.Run{Job: d.Job, Cause: schema.CauseProcessGone, Begun: d.CheckpointTurn != 0, Checkpoint: d.Checkpoint})
	}
	return work.open && work.setbacks < schema.MaxSetbacks
}

// onlyFailedSeries reports whether failed jobs with checkpoints fill the list of a lock's runs. If many of them take
// turns, the list is too short to show MaxSetbacks for any one.
func onlyFailedSeries(runs []*schema.Run) bool {
	return len(runs) == schema.MaxRuns && !slices.ContainsFunc(runs, func(r *schema.Run) bool {
		return r.Series() == schema.Series{} || r.Succeeded() || r.Job.Saved(r.Cause, r.Exit)
	})
}

// knownSeries returns the jobs with checkpoints among the last runs of a lock and its first holder.
func (m *Machine) knownSeries(l *lock) (known []schema.Series) {
	add := func(job schema.Series) {
		if job != (schema.Series{}) && !slices.Contains(known, job) {
			known = append(known, job)
		}
	}
	for _, r := range m.Runs(l.name) {
		add(r.Series())
	}
	if l.holders.head != nil {
		add(l.holders.head.claim.hold.Series())
	}
	return known
}

// demoteIn takes Continues from the waiters of a lock whose job has no precedence under any of their locks.
// A waiter keeps the mark if the job's runs are forgotten.
func (m *Machine) demoteIn(l *lock) (moved []*claim) {
	if m.format < schema.FormatPrecedence {
		return nil
	}
	for _, job := range m.knownSeries(l) {
		if m.hasPrecedence(l, job) {
			continue
		}
		for _, c := range l.waitersOf(job) {
			keepsMark := func(s seat) bool {
				return mayContinue(&c.wait.Request, s.lock.name) && (m.hasPrecedence(s.lock, job) || !slices.Contains(m.knownSeries(s.lock), job))
			}
			if c.wait.Continues && !slices.ContainsFunc(c.seats(), keepsMark) {
				w := *c.wait
				w.Continues = false
				w.Deferred = w.Admitted == 0 && m.takesTurns(&w.Request) && m.mayDefer(&w) // admitWaiters finds its turn
				m.rerank(c, &w)
				moved = append(moved, c)
			}
		}
	}
	return moved
}

// recheckPrecedence makes advanceContinuations examine locks whose holders or runs have changed.
func (m *Machine) recheckPrecedence(names ...string) {
	if m.format < schema.FormatPrecedence {
		return
	}
	for _, name := range names {
		if l := m.locks.get(name); l != nil && l.hasContinuations() {
			m.contested = append(m.contested, l)
		}
	}
}

// advanceSaved marks the waiters of a job that has just been saved on request, before its locks are granted.
// That may be its first checkpoint. The caller must call grantWaiters.
func (m *Machine) advanceSaved(h *schema.Hold, run *schema.Run) {
	lingered := h.IsReserved() // such a hold can end in the middle of a grant, when no rank may change
	if m.format < schema.FormatPrecedence || lingered || !run.Job.Saved(run.Cause, run.Exit) {
		return
	}
	for _, name := range h.Locks {
		if l := m.locks.get(name); l != nil && l.hasContinuations() {
			m.markMoved(m.advanceIn(l))
		}
	}
}

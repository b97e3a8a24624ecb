package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// formatKilledContinuations is the first format that also records the holds after a killed or cancelled job with checkpoints.
const formatKilledContinuations = 15

// lastOf returns the latest run of a series that did something, or nil.
func lastOf(runs []*schema.Run, s schema.Series) *schema.Run {
	for _, r := range slices.Backward(runs) {
		if s != (schema.Series{}) && r.Series() == s && !r.DidNothing() {
			return r
		}
	}
	return nil
}

// savedSeries returns the jobs that the runs have left unfinished.
func savedSeries(runs []*schema.Run) (saved []schema.Series) {
	for _, r := range runs {
		if r.Unfinished() && lastOf(runs, r.Series()) == r {
			saved = append(saved, r.Series())
		}
	}
	return saved
}

// mayContinue reports whether the request can become the continuation of a job that has the lock whole.
func mayContinue(a *schema.Acquire, lock string) bool {
	if !a.Job.Resumes || a.Job.Digest == 0 {
		return false
	}
	hasNoChoice := requestNames(a) == len(a.Locks)
	return a.PreemptAfter == 0 && a.Parent() == 0 && hasNoChoice && a.ShareOf(lock).Mode == schema.Exclusive
}

// countContinuation adds a waiter's seat to lock.continuations if n is 1, and removes it if n is -1.
func (l *lock) countContinuation(s *seat, n int) {
	w := s.claim.wait
	if !mayContinue(&w.Request, l.name) {
		return
	}
	if l.continuations == nil {
		l.continuations = new(rankTree)
	}
	l.continuations.count(schema.Rank{Since: int64(w.Request.Job.Digest), QueueNumber: w.QueueNumber}, s, n)
}

// waitersOf returns the waiters of a lock that may continue a series.
func (l *lock) waitersOf(job schema.Series) (list []*claim) {
	at := schema.Rank{Since: int64(job.Digest)}
	for s := l.continuations.after(at); s != nil && s.claim.wait.Request.Job.Digest == job.Digest; s = l.continuations.after(at) {
		if s.claim.wait.Request.UserName() == job.User {
			list = append(list, s.claim)
		}
		at.QueueNumber = s.claim.wait.QueueNumber
	}
	return list
}

func (l *lock) hasContinuations() bool { return l.continuations != nil && l.continuations.n > 0 }

// openSeries returns the jobs whose waiters go first. It may list one twice. Format 12 counts all jobs whose
// work under the lock has begun, and has not ended.
func (m *Machine) openSeries(l *lock) []schema.Series {
	if m.format >= schema.FormatPrecedence {
		return slices.DeleteFunc(m.knownSeries(l), func(job schema.Series) bool { return !m.hasPrecedence(l, job) })
	}
	open := savedSeries(m.Runs(l.name))
	if l.holders.head != nil {
		open = append(open, l.holders.head.claim.hold.Series())
	}
	return open
}

// recheckContinuations makes advanceContinuations examine the locks of a claim that has just been added or changed.
func (m *Machine) recheckContinuations(c *claim) {
	if m.format < schema.FormatContinuations {
		return
	}
	for _, s := range c.seats() {
		if s.lock.hasContinuations() {
			m.contested = append(m.contested, s.lock)
		}
	}
}

// advanceContinuations marks the waiters that continue an open job, if other work waits for its lock. Without such work, the
// mark would only take the job's turn in its pools from others. It runs after each command.
func (m *Machine) advanceContinuations() {
	for len(m.contested) > 0 {
		var moved []*claim
		for _, l := range m.contested {
			if l.hasContinuations() {
				moved = append(moved, m.demoteIn(l)...)
				moved = append(moved, m.advanceIn(l)...)
			}
		}
		m.contested = nil
		for _, c := range moved {
			m.markAllDirty(c)
		}
		m.grantWaiters()
		m.grantParts()
		m.displace()
	}
}

func (m *Machine) advanceIn(l *lock) (moved []*claim) {
	for _, job := range m.openSeries(l) {
		continuations := l.waitersOf(job)
		if len(continuations) == l.waiting() {
			continue
		}
		for _, c := range continuations {
			if !c.wait.Continues {
				w := *c.wait
				w.Continues, w.Deferred = true, false
				m.rerank(c, &w)
				moved = append(moved, c)
			}
		}
	}
	return moved
}

// interruptedLocks returns those locks of a hold without a [schema.Start] that it has had in the middle of a saved job.
func (m *Machine) interruptedLocks(h *schema.Hold) (locks []string) {
	if m.format < schema.FormatContinuations {
		return nil
	}
	for _, name := range h.Locks {
		runs := m.Runs(name)
		mayBeSaved := func(r *schema.Run) bool {
			isOpen := r.Unfinished() || m.format >= formatKilledContinuations && !r.Succeeded()
			return isOpen && lastOf(runs, r.Series()) == r
		}
		if slices.ContainsFunc(runs, mayBeSaved) && !h.Details().Reserved {
			locks = append(locks, name)
		}
	}
	return locks
}

// noteBeginning sets Intruder and StartedOver in d, which says how the job of h has begun.
func (m *Machine) noteBeginning(h *schema.Hold, d *schema.Detail) {
	d.Intruder, d.StartedOver = "", false
	for _, name := range h.Locks {
		runs := m.Runs(name)
		switch own := lastOf(runs, h.Series()); {
		case h.ShareOf(name).Mode != schema.Exclusive:
		case !d.Continues:
			d.StartedOver = d.StartedOver || own != nil && !own.Succeeded()
		case d.PreemptAfter == 0:
			d.Intruder = cmp.Or(d.Intruder, intruder(runs, h))
		}
	}
}

// intruder returns the owner of the last other run since the one that h continues, or "".
func intruder(runs []*schema.Run, h *schema.Hold) string {
	runs = slices.DeleteFunc(slices.Clone(runs), (*schema.Run).DidNothing)
	job := h.Series()
	own := lastOf(runs, job)
	isAlike := func(r *schema.Run) bool { return r.Job.Resumes && r.UserName() == h.UserName() }
	if own != nil && own.Unfinished() {
		for _, r := range slices.Backward(runs[slices.Index(runs, own):]) {
			mayBeOwn := r.Series() == job || isAlike(r) && r.Job.Digest == 0 // an earlier release states no digest
			if !mayBeOwn {
				return r.Owner
			}
		}
		return ""
	}
	// Otherwise the job was killed, or its run is forgotten, or has another digest, as from an earlier release.
	if len(runs) == 0 {
		return ""
	}
	last := runs[len(runs)-1]
	if isAlike(last) {
		return ""
	}
	return last.Owner
}

func (m checker) checkContinuations() error {
	if len(m.contested) > 0 {
		return fmt.Errorf("I8: the continuations of %d locks are left to examine", len(m.contested))
	}
	counts := make(map[*lock]int)
	for _, c := range m.waits.claims {
		if c.wait.Continues && m.format < schema.FormatContinuations {
			return fmt.Errorf("I31: queue number %d continues a job in format %d", c.wait.QueueNumber, m.format)
		}
		for _, s := range c.seats() {
			if mayContinue(&c.wait.Request, s.lock.name) {
				counts[s.lock]++
			}
		}
	}
	for l, n := range counts {
		if l.continuations == nil || l.continuations.n != n {
			return fmt.Errorf("I8: the continuations of %s are miscounted", wire.Brief(l.name))
		}
	}
	return nil
}

package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file decides which requests a drain, or the pause of all locks, holds back. Both let the running jobs finish, so they
// spare the steps of these jobs: see Steps in the package comment.

// formatSparedSteps is the first format in which steps are spared.
const formatSparedSteps = 16

// drains has all that decides whether a drain holds a request back. A View and a Snapshot both provide it.
type drains struct {
	format uint64
	pauses schema.Pauses
	sites  schema.Sites
}

// A runningJob is a hold that can spare its steps.
type runningJob struct {
	fence schema.Fence
	id    schema.RequestID
	at    schema.Origin
}

// A jobFinder is a View, or its answers in a snapshot.
type jobFinder interface {
	runningJob(schema.Fence) (_ runningJob, runs bool)
	oldestJob(p processKey, user string) (_ runningJob, runs bool)
}

// hasJob reports whether a request is a step of a running job that matches, or may be a step of one whose fence is at most latest.
func hasJob(find jobFinder, a *schema.Acquire, latest schema.Fence, match func(runningJob) bool) bool {
	for _, o := range a.Inside {
		job, runs := find.runningJob(o.Fence)
		if runs && job.id == o.ID && match(job) {
			return true
		}
	}
	for f := range a.Enclosing() {
		job, runs := find.runningJob(f)
		if runs && match(job) {
			return true
		}
	}
	for p := range lineage(a) {
		job, runs := find.oldestJob(p, a.UserName())
		if runs && job.fence <= latest && match(job) {
			return true
		}
	}
	return false
}

// holdBack spares a step only if each drain of the step also covers its job. So a drained host without holds never gets one.
func (d drains) holdBack(a *schema.Acquire, jobs jobFinder) bool {
	own := d.sites.Covering(d.pauses, nil, a.Process.Origin())
	switch {
	case own == nil:
		return false
	case d.format < formatSparedSteps:
		return !a.Wants().Ticket.Inner()
	}
	latest := d.pauses[own[0]].Fence
	for _, i := range own {
		latest = min(latest, d.pauses[i].Fence)
	}
	return !hasJob(jobs, a, latest, func(job runningJob) bool { return subset(own, d.sites.Covering(d.pauses, nil, job.at)) })
}

// runningJob describes a hold whose job runs. A suspended or lingering hold has none.
// Nor does a hold without an ID count, because everybody could name it.
func (m *View) runningJob(f schema.Fence) (_ runningJob, runs bool) {
	c := m.holds.byKey.get(uint64(f))
	if c == nil || c.isPlaceless() || c.hold.ID == (schema.RequestID{}) {
		return runningJob{}, false
	}
	return runningJob{f, c.hold.ID, c.hold.Process.Origin()}, true
}

// savedJobs has the answers of a jobFinder that a snapshot needs.
type savedJobs struct {
	byFence   map[schema.Fence]runningJob
	byProcess map[usersProcess]runningJob
}

type usersProcess struct {
	process processKey
	user    string
}

func (s *savedJobs) runningJob(f schema.Fence) (job runningJob, runs bool) {
	job, runs = s.byFence[f]
	return job, runs
}

func (s *savedJobs) oldestJob(p processKey, user string) (job runningJob, runs bool) {
	job, runs = s.byProcess[usersProcess{p, user}]
	return job, runs
}

// awaitingJobs has a cost that does not grow with the steps.
func (m *View) awaitingJobs() (s savedJobs) {
	if len(m.pauses) == 0 {
		return s
	}
	s = savedJobs{make(map[schema.Fence]runningJob), make(map[usersProcess]runningJob)}
	note := func(f schema.Fence) {
		job, runs := m.runningJob(f)
		if runs {
			s.byFence[f] = job
		}
	}
	for job := range m.deadlocks.inner {
		note(job.Fence)
	}
	for job := range m.within {
		note(job)
	}
	for p, holds := range m.relatives.holds {
		for i := len(holds) - 1; i >= 0 && m.relatives.waits[p] != nil; i-- { // the oldest one stays
			job, runs := m.runningJob(holds[i].hold.Fence)
			if runs && m.isDrained(holds[i].hold.Process) {
				s.byProcess[usersProcess{p, holds[i].hold.UserName()}] = job
			}
		}
	}
	return s
}

func (s *Snapshot) heldBackByDrain(a *schema.Acquire) bool {
	return drains{s.format, s.pauses, s.sites}.holdBack(a, &s.jobs)
}

func (m *View) heldBackByDrain(a *schema.Acquire) bool {
	return len(m.pauses) > 0 && drains{m.format, m.pauses, m.sites}.holdBack(a, m)
}

// Spares reports whether no drain holds back the waiter with this queue number.
func (m *View) Spares(t schema.QueueNumber) bool {
	c := m.waits.byKey.get(uint64(t))
	return c != nil && !m.heldBackByDrain(&c.wait.Request)
}

// drainsAll reports whether all locks are paused, in a format in which that spares steps.
func (m *View) drainsAll() bool {
	return len(m.pauses) > 0 && m.format >= formatSparedSteps && coversAll(m.pauses[0].Scope, m.pauses[0].Name)
}

func coversAll(scope schema.Scope, name string) bool {
	return scope == schema.ScopePrefix && name == ""
}

// heldBackByPause reports whether the pause of all locks applies to a request. Like any pause of locks, it admits guests.
// It spares no job from before a recovery, because it then guards against holds that the table has lost.
func (m *View) heldBackByPause(a *schema.Acquire) bool {
	isRecent := func(job runningJob) bool { return uint64(job.fence) > m.floor }
	return m.drainsAll() && a.Parent() == 0 && !hasJob(m, a, m.pauses[0].Fence, isRecent)
}

// heldBack reports whether a request must stay out of the queues, so that the steps behind it can be granted.
func (m *View) heldBack(a *schema.Acquire) bool { return m.heldBackByDrain(a) || m.heldBackByPause(a) }

// mustStandAside is [View.PassedOver], and also true under the pause of all locks. Readers explain that pause by itself.
func (m *View) mustStandAside(w *schema.Wait) bool {
	return m.PassedOver(w) || m.heldBackByPause(&w.Request)
}

// pausedForSteps is paused for a request that is not held back.
func (m *View) pausedForSteps(name string) bool {
	return m.settled != 0 || len(m.pauses) > 0 && m.pausedByName(name)
}

// pausedByName reports whether a lock is under a pause that spares no step.
func (m *View) pausedByName(name string) bool {
	pauses := m.pauses
	if m.drainsAll() {
		pauses = pauses[1:]
	}
	return pauses.Covering([]string{name}, "") != nil
}

// hasMoved reports whether a changed hold may spare other steps than before.
func hasMoved(old, h *schema.Hold) bool {
	return old.ID != h.ID || old.Process != h.Process || old.IsReserved() != h.IsReserved() || old.Suspended != h.Suspended
}

// recheckSteps follows the begin, the end or the move of a hold.
func (m *Machine) recheckSteps(h *schema.Hold) {
	if len(m.pauses) > 0 && m.format >= formatSparedSteps {
		m.unplaced = append(append(m.unplaced, m.deadlocks.inner[h.AsOuter()]...), m.within[h.Fence]...)
	}
	if waits := m.relatives.waits[keyOf(h.Process)]; len(waits) > 0 && m.maySpareRelatives(h) {
		m.unplaced = append(m.unplaced, waits...)
	}
}

// maySpareRelatives is false if a hold is younger than all drains, or if another one of its process is older than all of them.
// So the many holds of one process can end without a look at its waiters for each.
func (m *View) maySpareRelatives(h *schema.Hold) bool {
	other, runs := m.oldestJob(keyOf(h.Process), h.UserName())
	isOlder, isCovered := false, runs && other.fence != h.Fence && other.at == h.Process.Origin() && uint64(other.fence) > m.floor
	for _, p := range m.pauses {
		if p.SparesSteps() {
			isOlder, isCovered = isOlder || h.Fence <= p.Fence, isCovered && other.fence <= p.Fence
		}
	}
	return isOlder && !isCovered
}

// recheckWaiters follows a change that may hold back any waiter, or let it go. The caller must call grantWaiters.
func (m *Machine) recheckWaiters() {
	if m.format >= formatSparedSteps {
		m.unplaced = append(m.unplaced, m.waits.claims...)
	}
}

// placeWaiters sets those rechecked waiters aside that are held back now, and puts the others back into their queues.
func (m *Machine) placeWaiters() {
	changed := slices.DeleteFunc(m.unplaced, func(c *claim) bool {
		return m.waits.byKey.get(c.key()) != c || c.passedOver == m.mustStandAside(c.wait)
	})
	m.unplaced = nil
	slices.SortFunc(changed, byAge)
	changed = slices.Compact(changed)
	m.revisit(changed...)
	m.passOverParts(changed...)
	m.passOver(slices.DeleteFunc(slices.Clone(changed), func(c *claim) bool { return !c.passedOver || c.aside })...)
	m.requeue(slices.DeleteFunc(slices.Clone(changed), func(c *claim) bool { return !c.aside || m.belongsAside(c.wait) })...)
	m.requeueParts(m.returningParts(changed...))
}

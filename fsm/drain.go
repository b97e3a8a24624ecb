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

// holdBack asks originOf where an outer job runs. It spares a step only if each drain of the step also covers its job.
// So a drained host without holds never gets one.
func (d drains) holdBack(a *schema.Acquire, originOf func(schema.Outer) (schema.Origin, bool)) bool {
	own := d.sites.Covering(d.pauses, nil, a.Process.Origin())
	switch {
	case own == nil:
		return false
	case d.format < formatSparedSteps:
		return !a.Wants().Pass.Inner()
	}
	return !slices.ContainsFunc(a.Inside, func(job schema.Outer) bool {
		at, runs := originOf(job)
		return runs && subset(own, d.sites.Covering(d.pauses, nil, at))
	})
}

// runningAt returns the origin of a hold whose job runs. A suspended or lingering hold has none.
// Nor does a hold without an ID count, because everybody could name it.
func (m *View) runningAt(job schema.Outer) (_ schema.Origin, runs bool) {
	c := m.finder().outerHold(job)
	if c == nil || c.isPlaceless() || job.ID == (schema.RequestID{}) {
		return schema.Origin{}, false
	}
	return c.hold.Process.Origin(), true
}

// awaitingJobs returns the results of runningAt that a snapshot needs. Its cost does not grow with the steps.
func (m *View) awaitingJobs() map[schema.Outer]schema.Origin {
	if len(m.pauses) == 0 {
		return nil
	}
	jobs := make(map[schema.Outer]schema.Origin)
	for job := range m.deadlocks.inner {
		at, runs := m.runningAt(job)
		if runs {
			jobs[job] = at
		}
	}
	return jobs
}

func (s *Snapshot) heldBackByDrain(a *schema.Acquire) bool {
	return drains{s.format, s.pauses, s.sites}.holdBack(a, func(job schema.Outer) (schema.Origin, bool) {
		at, runs := s.jobs[job]
		return at, runs
	})
}

func (m *View) heldBackByDrain(a *schema.Acquire) bool {
	return len(m.pauses) > 0 && drains{m.format, m.pauses, m.sites}.holdBack(a, m.runningAt)
}

// Spares reports whether no drain holds back the waiter with this ticket.
func (m *View) Spares(t schema.Ticket) bool {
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
	return m.drainsAll() && a.Parent() == 0 && !slices.ContainsFunc(a.Inside, func(job schema.Outer) bool {
		_, runs := m.runningAt(job)
		return runs && uint64(job.Fence) > m.floor
	})
}

// heldBack reports whether a request must stay out of the queues, so that the steps behind it can be granted.
func (m *View) heldBack(a *schema.Acquire) bool { return m.heldBackByDrain(a) || m.heldBackByPause(a) }

// mustStandAside is [View.PassedOver], and also true under the pause of all locks. Readers explain that pause by itself.
func (m *View) mustStandAside(w *schema.Wait) bool {
	return m.PassedOver(w) || m.heldBackByPause(&w.Request)
}

// pausedForSteps is paused for a request that is not held back.
func (m *View) pausedForSteps(name string) bool {
	if m.drainsAll() {
		return m.settled != 0 || m.pauses[1:].Covering([]string{name}, "") != nil
	}
	return m.paused(name)
}

// hasMoved reports whether a changed hold may spare other steps than before.
func hasMoved(old, h *schema.Hold) bool {
	return old.ID != h.ID || old.Process != h.Process || old.IsReserved() != h.IsReserved() || old.Suspended != h.Suspended
}

// recheckSteps follows the begin, the end or the move of a hold.
func (m *Machine) recheckSteps(h *schema.Hold) {
	if len(m.pauses) > 0 && m.format >= formatSparedSteps {
		m.unplaced = append(m.unplaced, m.deadlocks.inner[h.AsOuter()]...)
	}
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

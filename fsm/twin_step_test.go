package fsm

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the twin's rules for steps.

func (t *twin) confirmedWithin(a schema.Acquire) schema.Fence {
	for _, h := range t.holds {
		isOwn := h.UserName() == a.UserName() && h.Process.Host == a.Process.Host
		if t.format >= 16 && h.Fence == a.Within && isOwn && !meet(h.Locks, a.Locks) && !slices.Contains(a.Inside, h.AsOuter()) {
			return h.Fence
		}
	}
	return 0
}

// addWithin makes some requests steps of a hold, mostly with its user and host. It takes no byte of the script.
func (s *script) addWithin(a *schema.Acquire) {
	holds := s.table.Snapshot().Holds()
	if s.table.format < 16 || len(holds) == 0 || len(s.b)%7 > 2 {
		return
	}
	h := holds[len(s.b)%len(holds)]
	a.Within = h.Fence
	if len(s.b)%7 > 0 && a.Process.Host != "" && h.Process.Host != "" {
		a.Process.Host = h.Process.Host
		if !a.Job.Resumes { // see lastRunOf
			a.User = h.UserName()
		}
	}
}

// enclosing returns the fence of the last hold in Inside that exists, or else that of Within.
func (t *twin) enclosing(a schema.Acquire) (fence schema.Fence) {
	if t.hold(a.Within) != nil {
		fence = a.Within
	}
	for _, o := range a.Inside {
		if t.format >= 16 && slices.ContainsFunc(t.holds, func(h schema.Hold) bool { return h.AsOuter() == o }) {
			fence = o.Fence
		}
	}
	return fence
}

// hasJob reports whether the request is a step of a running job that matches.
func (t *twin) hasJob(a schema.Acquire, match func(schema.Hold) bool) bool {
	return slices.ContainsFunc(t.holds, func(h schema.Hold) bool {
		return (slices.Contains(a.Inside, h.AsOuter()) || a.Within == h.Fence) && h.ID != (schema.RequestID{}) && h.Suspended == nil && !h.IsReserved() && match(h)
	})
}

func (t *twin) heldBackByDrain(a schema.Acquire) bool {
	if t.format < 16 {
		return t.drained(a.Process) && !a.Wants().Ticket.Inner()
	}
	return t.drained(a.Process) && !t.hasJob(a, func(h schema.Hold) bool { return h.Process.Host == a.Process.Host })
}

func (t *twin) heldBack(a schema.Acquire) bool {
	pausesAll := t.format >= 16 && a.Parent() == 0 && slices.Contains(t.pauses, schema.Unpause{})
	return t.heldBackByDrain(a) || pausesAll && !t.hasJob(a, func(schema.Hold) bool { return true })
}

func (t *twin) pausedForSteps(name string) bool {
	others := twin{now: t.now, settled: t.settled}
	for _, p := range t.pauses {
		if t.format < 16 || p != (schema.Unpause{}) {
			others.pauses = append(others.pauses, p)
		}
	}
	return others.paused(name)
}

// followJobs adds the events of the waiters that a change of the holds or of the format has set aside or put back.
func (t *twin) followJobs() {
	before := *t
	before.holds, before.format = t.placedHolds, t.placedFormat
	t.placedHolds, t.placedFormat = slices.Clone(t.holds), t.format
	for _, w := range t.waits {
		if len(t.pauses) > 0 && before.heldBack(w.Request) != t.heldBack(w.Request) {
			t.noteAway(before.away(w), w)
			t.want(w, before.queuedLocks())
		}
	}
}

// noteEnd remembers a job that was cut short.
func (t *twin) noteEnd(h schema.Hold, cause schema.Cause, by string, exit schema.Exit) {
	hasSteps := slices.ContainsFunc(t.waits, func(w schema.Wait) bool { return slices.Contains(w.Request.Inside, h.AsOuter()) })
	if t.format >= 16 && hasSteps && isCutShort(&h, cause, exit) {
		t.cutJobs = append(t.cutJobs, cutJob{&h, cmp.Or(by, h.Owner)})
	}
}

func (t *twin) cancelOrphans() {
	for ; len(t.cutJobs) > 0; t.cutJobs = t.cutJobs[1:] {
		job := t.cutJobs[0]
		c := schema.Cancel{By: job.by}
		for _, w := range t.waits {
			if slices.Contains(w.Request.Inside, job.hold.AsOuter()) && !meet(w.Request.Locks, job.hold.Locks) {
				c.QueueNumbers = append(c.QueueNumbers, w.QueueNumber)
			}
		}
		t.amountCommand(c)
	}
}

// pausesPart reports whether a pause keeps a step under a ticket from a lock.
func (t *twin) pausesPart(a schema.Acquire, name string) bool {
	unsettled := twin{format: t.format, pauses: t.pauses}
	return t.format >= 16 && a.Awaited && !a.Terms.Replace && a.Terms.Ticket.Inner() && unsettled.pausedForSteps(name)
}

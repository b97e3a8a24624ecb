package fsm

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the twin's rules for steps.

func (t *twin) confirmJobs(a *schema.Acquire) {
	confirmed := func(job schema.Fence) schema.Fence {
		for _, h := range t.holds {
			isOwn := h.UserName() == a.UserName() && h.Process.Host == a.Process.Host
			if t.format >= 16 && h.Fence == job && isOwn && !meet(h.Locks, a.Locks) && !slices.Contains(a.Inside, h.AsOuter()) {
				return h.Fence
			}
		}
		return 0
	}
	a.Within, a.Ancestors = confirmed(a.Within), slices.Clone(a.Ancestors)
	for i, p := range a.Ancestors {
		a.Ancestors[i].Only = confirmed(p.Only)
	}
}

// keepJobs gives a repeat what its waiter knows.
func keepJobs(a *schema.Acquire, earlier schema.Acquire) {
	a.Within = cmp.Or(earlier.Within, a.Within)
	if earlier.Ancestors != nil {
		a.Ancestors = earlier.Ancestors
	}
}

func isWithin(a schema.Acquire, h schema.Hold) bool {
	return a.Within == h.Fence || slices.ContainsFunc(a.Ancestors, func(p schema.Ancestor) bool { return p.Only == h.Fence })
}

func mayBeStep(a schema.Acquire, h schema.Hold) bool {
	isHolder := func(p schema.Ancestor) bool { return p.PID == h.Process.PID && p.Start == h.Process.Start }
	isRelative := isHolder(schema.Ancestor{PID: a.Process.PID, Start: a.Process.Start}) || slices.ContainsFunc(a.Ancestors, isHolder)
	return isRelative && a.Process.Start != 0 && h.Process.Start != 0 && h.Process.Host == a.Process.Host && h.UserName() == a.UserName()
}

func (t *twin) isCertainStep(a schema.Acquire, h schema.Hold) bool {
	return slices.Contains(a.Inside, h.AsOuter()) || t.format >= 17 && isWithin(a, h)
}

// addWithin makes some requests steps of a hold, mostly with its user and host. It takes no byte of the script.
func (s *script) addWithin(a *schema.Acquire) {
	holds := s.table.Snapshot().Holds()
	if s.table.format < 16 || len(holds) == 0 || len(s.b)%7 > 2 {
		return
	}
	h := holds[len(s.b)%len(holds)]
	if s.table.format < 17 || len(s.b)%3 == 0 {
		a.Within = h.Fence
	} else {
		other := holds[len(s.b)/2%len(holds)]
		a.Ancestors = []schema.Ancestor{{PID: h.Process.PID, Start: h.Process.Start}, {PID: other.Process.PID, Start: other.Process.Start}}
		if len(s.b)%5 < 2 {
			a.Ancestors[0].Only, a.Ancestors[1].Only = h.Fence, other.Fence
		}
	}
	if len(s.b)%7 > 0 && a.Process.Host != "" && h.Process.Host != "" {
		a.Process.Host = h.Process.Host
		if !a.Job.Resumes { // see lastRunOf
			a.User = h.UserName()
		}
	}
}

// enclosing returns the fence of the last hold in Inside that exists, or else that of Within, or else that of the nearest ancestor.
func (t *twin) enclosing(a schema.Acquire) (fence schema.Fence) {
	for _, p := range slices.Backward(a.Ancestors) {
		if t.hold(p.Only) != nil {
			fence = p.Only
		}
	}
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

// hasJob reports whether the request is a step of a running job that matches, or may be one of a job from before the pause.
func (t *twin) hasJob(a schema.Acquire, pause schema.Unpause, match func(schema.Hold) bool) bool {
	return slices.ContainsFunc(t.holds, func(h schema.Hold) bool {
		return (slices.Contains(a.Inside, h.AsOuter()) || isWithin(a, h) || mayBeStep(a, h) && h.Fence <= t.pauseFences[pause]) && h.ID != (schema.RequestID{}) && h.Suspended == nil && !h.IsReserved() && match(h)
	})
}

func (t *twin) heldBackByDrain(a schema.Acquire) bool {
	if t.format < 16 {
		return t.drained(a.Process) && !a.Wants().Ticket.Inner()
	}
	return t.drained(a.Process) && !t.hasJob(a, schema.Unpause{Scope: schema.ScopeHost, Name: a.Process.Host}, func(h schema.Hold) bool { return h.Process.Host == a.Process.Host })
}

func (t *twin) heldBack(a schema.Acquire) bool {
	pausesAll := t.format >= 16 && a.Parent() == 0 && slices.Contains(t.pauses, schema.Unpause{})
	return t.heldBackByDrain(a) || pausesAll && !t.hasJob(a, schema.Unpause{}, func(schema.Hold) bool { return true })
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
	hasSteps := slices.ContainsFunc(t.waits, func(w schema.Wait) bool { return t.isCertainStep(w.Request, h) })
	if t.format >= 16 && hasSteps && isCutShort(&h, cause, exit) {
		t.cutJobs = append(t.cutJobs, cutJob{&h, cmp.Or(by, h.Owner)})
	}
}

func (t *twin) cancelOrphans() {
	for ; len(t.cutJobs) > 0; t.cutJobs = t.cutJobs[1:] {
		job := t.cutJobs[0]
		c := schema.Cancel{By: job.by}
		for _, w := range t.waits {
			if t.isCertainStep(w.Request, *job.hold) && !meet(w.Request.Locks, job.hold.Locks) {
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

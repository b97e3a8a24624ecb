package simulation

import (
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has sequences of primitive faults that chance seldom brings together on one job. Everything here needs f.mu.

// follow lets another fault strike the same job later, if it still fits then.
func (b blow) follow(gap time.Duration, name string) {
	fault := faultNamed(name)
	b.after(gap, func() {
		if b.job.holds() && fault.fits(b.job) {
			b.note(b.job.lock, "FAULT: %s follows for %s, for %v", name, b.job, b.lasts)
			fault.strike(b)
			b.updateJobs()
			b.noteContact()
		}
	})
}

func isWatchedProgram(j *fateJob) bool { return j.library && j.holds() && hasNode(j) }

// endInDoubt ends a program after its restarted node has failed to recognise it.
func (b blow) endInDoubt() {
	b.lasts += settleTime
	b.follow(0, pickOne(b.rng, []string{"fail-proc", "hide-proc"}))
	b.follow(between(b.rng, 0, settleTime/2), pickOne(b.rng, []string{"finish", "kill-job"}))
	b.lasts = tick
	b.restartNode(b.host)
}

// troubleDrain drains a job that may run on if it cannot be saved. Its request to stay then meets a second fault.
func (b blow) troubleDrain() {
	name := b.host.name
	b.follow(0, pickOne(b.rng, []string{"no-checkpoint", "no-checkpoint", "hang-checkpoint"}))
	b.follow(0, pickOne(b.rng, []string{"no-sockets", "delay", "stop-lockersh"}))
	b.follow(between(b.rng, 0, time.Second), pickOne(b.rng, []string{"drain", "break", "cancel", "cut"}))
	b.stopGrants(schema.Unpause{Scope: schema.ScopeHost, Name: name},
		schema.Pause{Scope: schema.ScopeHost, Name: name, By: operator}, schema.Vacate{Host: name, By: operator, KeepUnsaved: true})
}

// drainFarm drains the host of a job that goes on to start steps, while slots are in use elsewhere, and a guest brings a ticket.
// The drain lasts long enough for the judge to miss a step that it holds back.
func (b blow) drainFarm() {
	name, lasts := b.host.name, b.lasts
	b.follow(between(b.rng, 0, time.Second), "elsewhere")
	b.follow(between(b.rng, 0, 2*time.Second), "nest")
	b.after(between(b.rng, 0, 2*time.Second), func() {
		if canNest(b.job) && !b.job.gone {
			b.callInside(b.job, pickOne(b.rng, b.jobs))
		}
	})
	if i := slices.IndexFunc(b.jobs, (*fateJob).offersTicket); i >= 0 {
		guest := plannedJob{lock: b.jobs[i].lock, host: pickOne(b.rng, fateHostNames), shape: singleShape, options: lockOption + ",ticket", length: time.Second}
		b.after(between(b.rng, 0, 2*time.Second), func() { b.startPlanned(guest, 1) })
	}
	drain := b
	drain.lasts = lasts + 2*settleTime
	drain.stopGrants(schema.Unpause{Scope: schema.ScopeHost, Name: name}, schema.Pause{Scope: schema.ScopeHost, Name: name, By: operator})
}

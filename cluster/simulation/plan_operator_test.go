package simulation

import (
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file has the faults that do what a user or a command of lockctl does. check_operator_test.go has their promises.

func isInPool(j *fateJob) bool   { return j.request.Slots > 0 }
func isReserved(j *fateJob) bool { return j.reserves() && j.holds() && hasHold(j) }

// onSomeNode runs an operator's command without f.mu, on a server or an agent. The operator does not repeat it.
func (b blow) onSomeNode(command func(context.Context, *simNode)) {
	hosts := slices.DeleteFunc(slices.Clone(b.hosts), func(h *fateHost) bool { return h.node == nil || h.away.isSo })
	if len(hosts) == 0 {
		return
	}
	n := pickOne(b.rng, hosts).node
	b.inBackground(func() {
		ctx, cancel := context.WithTimeout(b.ctx, settleTime)
		defer cancel()
		command(ctx, n)
	})
}

// pauseAndWait is lockctl pause --wait, or lockctl drain --wait. Both repeat their reclaim.
func (b blow) pauseAndWait() {
	stop := pickOne(b.rng, []schema.Unpause{
		{Scope: schema.ScopeHost, Name: b.host.name}, {Scope: schema.ScopeLock, Name: b.job.lock}, {Scope: schema.ScopePrefix, Name: b.job.lock},
	})
	b.stopGrants(stop, schema.Pause{Scope: stop.Scope, Name: stop.Name, By: operator})
	b.repeat(schema.Reclaim(stop))
}

// stopSlotAndWait is lockctl pause --slot --wait.
func (b blow) stopSlotAndWait() {
	slot := schema.PoolSlots{Lock: b.job.lock, Slots: []uint32{b.rng.Uint32N(fateSlots)}}
	b.stopGrants(schema.UnpauseSlots(slot), schema.PauseSlots{PoolSlots: slot, By: operator})
	b.repeat(schema.ReclaimSlots(slot))
}

// repeat submits a command once a second while the fault lasts.
func (b blow) repeat(c schema.Command) {
	b.inBackground(func() {
		for end := time.Now().Add(b.lasts); time.Now().Before(end) && b.ctx.Err() == nil; {
			_ = ctxtime.Sleep(b.ctx, time.Second)
			b.submit(c)
		}
	})
}

// cancelWaiters is lockctl cancel, half of the time with --host.
func (b blow) cancelWaiters() {
	onAllHosts := b.chance(2)
	b.onSomeNode(func(ctx context.Context, n *simNode) {
		table, err := n.Table(ctx, false)
		if err != nil {
			return
		}
		c := schema.Cancel{By: operator}
		for _, w := range slices.Backward(table.Waits) {
			isOnHost := onAllHosts || w.Request.Process.Host == b.host.name
			if isOnHost && slices.Contains(w.Request.Locks, b.job.lock) {
				c.QueueNumbers = append(c.QueueNumbers, w.QueueNumber)
			}
		}
		_, _ = n.Submit(ctx, c) // the judge reads the log
	})
}

// extend is lockctl extend. The new end may be earlier than the old one.
func (b blow) extend() {
	h := b.job.hold()
	c := schema.Extend{Ticket: schema.Ticket{Fence: h.Fence, Seal: h.Details().Ticket.Seal}, For: 1 + millis(b.lasts)}
	b.inBackground(func() { b.submit(c) })
}

func millis(d time.Duration) schema.Millis { return schema.Millis(d.Milliseconds()) }

// dismiss is lockctl dismiss when the fault's time is over, so that some jobs have ended. With --for, it also comes at once.
func (b blow) dismiss() {
	j := b.job
	c := schema.Dismiss{Selection: schema.Selection{Lock: j.lock, Prefix: b.chance(2)}, By: operator, Retired: b.chance(4)}
	if b.chance(3) {
		c.User = j.user()
	}
	if b.chance(3) {
		c.Job = j.jobName()
	}
	if b.chance(4) {
		silence := c
		silence.For = millis(time.Hour)
		b.stopGrants(c, silence)
		return
	}
	b.submitLater(c)
}

func (b blow) submitLater(c schema.Command) {
	b.after(b.lasts, func() {
		b.note(b.job.lock, "an operator submits %T%+v", c, c)
		b.inBackground(func() { b.submit(c) })
	})
}

func (b blow) unschedule() {
	b.submitLater(schema.DropSchedules{Prefix: b.job.lock, User: pickOne(b.rng, []string{"", b.job.user()}), By: operator, DryRun: b.chance(4)})
}

// limitHolds is lockctl slots --max-hold. Half of the limits admit the jobs with --hold.
func (b blow) limitHolds() {
	limit := schema.SetSlots{Lock: b.job.lock, Count: fateSlots, MaxHold: millis(pickOne(b.rng, []time.Duration{b.term, 2 * b.term})), By: operator}
	b.stopGrants(schema.SetSlots{Lock: b.job.lock, By: operator}, limit)
}

// useElsewhere is lockctl slots --elsewhere. It keeps the settings that another fault has stored.
// No report becomes overdue, because the judge would take that warning for a false alarm.
func (b blow) useElsewhere() {
	lock := b.job.lock
	report := schema.NoteElsewhere{Lock: lock, Slots: 1 + b.rng.Uint32N(fateSlots), For: millis(24 * time.Hour), By: operator}
	if b.pool(lock).stored.isSo {
		b.stopGrants(schema.NoteElsewhere{Lock: lock, By: operator}, report)
		return
	}
	b.stopGrants(schema.SetSlots{Lock: lock, By: operator}, schema.SetSlots{Lock: lock, Count: fateSlots, By: operator}, report)
}

// forgetSilent is lockctl forget --silent-for, which cron starts when the fault's time is over.
func (b blow) forgetSilent() {
	b.after(b.lasts, func() {
		b.askToForget(api.ForgetRequest{SilentFor: between(b.rng, time.Second, 2*b.term).Milliseconds()})
	})
}

// forgetByName is lockctl forget without --boot, when the fault's time is over. It prefers a host in trouble.
func (b blow) forgetByName() {
	b.after(b.lasts, func() {
		troubled := slices.DeleteFunc(slices.Clone(b.hosts), func(h *fateHost) bool { return !h.anyCut.isSo && !h.away.isSo })
		h := pickOne(b.rng, slices.Concat(troubled, troubled, []*fateHost{b.host}))
		b.askToForget(api.ForgetRequest{Host: h.name})
	})
}

func (b blow) askToForget(request api.ForgetRequest) {
	request.DryRun = b.chance(5)
	by, asked := forgetter, time.Now()
	if request.DryRun {
		by = operator // so nothing excuses the end of a hold
	}
	b.note("", "an operator tries to forget %+v", request)
	b.onSomeNode(func(ctx context.Context, n *simNode) {
		ended, err := n.Forget(ctx, request, by)
		if err == nil {
			b.locked(func() { b.judgeForgotten(request, asked, ended) })
		}
	})
}

// runAgain starts the job's command line once more, at once or later, and half of the time on another host.
func (b blow) runAgain() {
	plan := b.job.plan
	plan.host = pickOne(b.rng, []string{b.host.name, pickOne(b.rng, fateHostNames)})
	b.after(pickOne(b.rng, []time.Duration{tick, b.lasts}), func() { b.startPlanned(plan, 1) })
}

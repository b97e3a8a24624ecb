package view

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// This file decides why a waiter waits. lockctl why, lockctl locks and the console all get that from delayOf, and its
// words from explain.WaitReason.

// delaysPerView limits the time for which AddDelays keeps the table from changing.
const delaysPerView = 500

// AddDelays sets the Delay of the waiters that are still in the table. It leaves out the names that sees refuses.
func AddDelays(waiters []api.Waiter, view func(func(*fsm.View)), sees func(locks []string) bool) {
	for part := range slices.Chunk(waiters, delaysPerView) {
		view(func(m *fsm.View) {
			for i := range part {
				if w := m.Waiter(schema.QueueNumber(part[i].Ticket)); w != nil {
					part[i].Delay = delayOf(m, w)
				}
			}
		})
	}
	hideDelays(waiters, sees)
}

func hideDelays(waiters []api.Waiter, sees func(locks []string) bool) {
	hides := func(name string) bool { return !sees([]string{transport.FromUTF8(name)}) }
	for _, w := range waiters {
		d := w.Delay
		if d == nil {
			continue
		}
		if d.Lock != "" && hides(d.Lock) {
			d.Lock, d.Slots = "", 0
		}
		if d.Stop != nil && d.Stop.Scope != api.ScopeHost && hides(d.Stop.Name) {
			d.Stop = nil
		}
	}
}

// delayOf returns nil if only holders and earlier waiters are in the way.
func delayOf(m *fsm.View, w *schema.Wait) *api.Delay {
	a := &w.Request
	switch drain, pause := m.DrainOf(a), m.PauseOf(a); {
	case drain != nil:
		return &api.Delay{Cause: api.DelayDrain, Stop: describeStop(drain)}
	case m.PassedOver(w):
		return &api.Delay{Cause: api.DelayDisconnected}
	case m.Settled() != 0:
		return &api.Delay{Cause: api.DelayRestore}
	case pause != nil:
		return &api.Delay{Cause: api.DelayPause, Stop: describeStop(pause)}
	}
	lacksSlots := func(name string) bool { return m.LacksSlots(a, name) }
	if name := fsm.NeededLock(a, lacksSlots); name != "" {
		d := missingSlots(m, a, name, m.NeedsResume(a))
		d.Short = true
		return d
	}
	if d := capDelay(m, w); d != nil {
		return d
	}
	switch {
	case slices.ContainsFunc(a.Locks, func(name string) bool { return m.DeferredAsFiller(w, name) }):
		return &api.Delay{Cause: api.DelayFiller}
	case w.Deferred:
		return &api.Delay{Cause: api.DelayDeferred}
	}
	for _, name := range a.Locks {
		isStopped := len(m.Pauses().OfSlots(name)) > 0
		if a.Parent() == 0 && (isStopped || m.Pools().Of(name).Elsewhere().Slots > 0) {
			return missingSlots(m, a, name, isStopped)
		}
	}
	return nil
}

// missingSlots describes the stopped slots of a pool, or else those that are in use outside the cluster.
func missingSlots(m *fsm.View, a *schema.Acquire, name string, stopped bool) *api.Delay {
	if stops := m.Pauses().OfSlots(name); stopped && len(stops) > 0 {
		return &api.Delay{Cause: api.DelayStoppedSlots, Lock: oneOfSeveral(a, name), Slots: uint32(len(stops)), Stop: describeStop(&stops[0])}
	}
	return &api.Delay{Cause: api.DelayOutside, Lock: oneOfSeveral(a, name), Slots: m.Pools().Of(name).Elsewhere().Slots}
}

// capDelay returns nil unless caps leave a waiter too few locks.
func capDelay(m *fsm.View, w *schema.Wait) *api.Delay {
	var pool string
	var keptFor *schema.Wait
	isClosed := func(name string) bool {
		capped, first := m.HeldByCap(w, name)
		if pool == "" {
			pool, keptFor = capped, first
		}
		return capped != "" || m.LacksSlots(&w.Request, name)
	}
	if w.Request.Choice == schema.All { // HeldByCap looks at all its locks
		pool, keptFor = m.HeldByCap(w, w.Request.Locks[0])
	} else if fsm.NeededLock(&w.Request, isClosed) == "" {
		return nil
	}
	if pool == "" {
		return nil
	}
	d := &api.Delay{Cause: api.DelayCap, Lock: oneOfSeveral(&w.Request, pool)}
	if keptFor != nil {
		d.Cause = api.DelayRoom
	}
	return d
}

func oneOfSeveral(a *schema.Acquire, name string) string {
	if len(a.Locks) == 1 {
		return ""
	}
	return transport.ToUTF8(name)
}

func describeStop(p *schema.Paused) *api.Stop {
	return &api.Stop{Scope: p.Scope.String(), Name: transport.ToUTF8(p.Name), Slot: p.Slot, By: transport.ToUTF8(p.By), Reason: transport.ToUTF8(p.Reason)}
}

package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

func (m *Machine) pauseSlots(c schema.PauseSlots) schema.Result {
	var added schema.Pauses
	count, held := m.pools.Count(c.Lock), m.heldNumbers(c.Lock)
	for _, n := range c.Slots {
		switch {
		case m.stopped(c.Lock).Has(n):
		case count != 0 && n >= count && !held.has(n):
			return refused(fmt.Sprintf("%s has no slot %d: its numbers are 0 to %d", wire.Brief(c.Lock), n, count-1))
		default:
			added = append(added, schema.Paused{Pause: schema.Pause{Scope: schema.ScopeSlot, Name: c.Lock, By: c.By, Reason: c.Reason}, Since: m.now, Slot: n})
		}
	}
	if len(m.pauses)+len(added) > schema.MaxPauses {
		return refused(fmt.Sprintf("cannot pause: there can be only %d pauses, and each slot is one; resume some first", schema.MaxPauses))
	}
	pauses := slices.Concat(m.pauses, added)
	slices.SortFunc(pauses, schema.Paused.Compare)
	m.changeStops(c.Lock, pauses)
	return schema.Result{}
}

// heldNumbers returns the numbers that the holders of a lock have, in any mode.
func (m *Machine) heldNumbers(name string) *slotSet {
	held := new(slotSet)
	if l := m.locks.get(name); l != nil {
		for s := l.holders.head; s != nil; s = s.next {
			held.putAll(s.claim.hold.SlotsIn(name), true)
		}
	}
	return held
}

func (m *Machine) unpauseSlots(c schema.UnpauseSlots) schema.Result {
	pauses := slices.DeleteFunc(slices.Clone(m.pauses), schema.PoolSlots(c).Includes)
	if len(pauses) == len(m.pauses) {
		return schema.Result{Code: schema.NotHeld}
	}
	m.changeStops(c.Lock, pauses)
	return schema.Result{}
}

func (m *Machine) reclaimSlots(c schema.ReclaimSlots) schema.Result {
	stopped := m.stopped(c.Lock).Only(schema.SlotList(c.Slots).Has)
	if len(stopped) == 0 {
		return schema.Result{Code: schema.NotHeld}
	}
	return m.reclaimHolds(func(h *schema.Hold) bool { return h.HasSlot(c.Lock, stopped...) })
}

// changeStops replaces the pauses by a list that differs in the slots of one lock.
func (m *Machine) changeStops(name string, pauses schema.Pauses) {
	m.pauses, m.stops = pauses, slotStops(pauses)
	m.applyStops(name)
	m.grantWaiters()
}

// slotStops returns Machine.stops.
func slotStops(p schema.Pauses) map[string]*schema.SlotList {
	stops := make(map[string]*schema.SlotList)
	for _, v := range p {
		if v.Scope == schema.ScopeSlot {
			list := cmp.Or(stops[v.Name], new(schema.SlotList))
			*list, stops[v.Name] = append(*list, v.Slot), list
		}
	}
	return stops
}

package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// exclusion verifies those invariants without which a lock could get two holders. They alone make [Restore] refuse
// a table. Unlike [Machine.Check], it needs no indexes, so it also serves [Snapshot.EncodeChecked].
type exclusion struct {
	*Snapshot
	sorted []*schema.Hold // by fence

	// The field divided of a key is 0 for the holders of the lock itself.
	modes map[divisionKey]schema.Mode
	taken map[divisionKey]*slotSet
}

// checkExclusion takes the result of holdsByFence.
func (s *Snapshot) checkExclusion(holds []*schema.Hold) error {
	x := exclusion{s, holds, make(map[divisionKey]schema.Mode, len(holds)), make(map[divisionKey]*slotSet)}
	for _, h := range holds {
		err := x.add(h)
		if err != nil {
			return fmt.Errorf("a lock could get two holders: %w", err)
		}
	}
	return nil
}

// parent is like Machine.parentOf.
func (x *exclusion) parent(h *schema.Hold) *schema.Hold {
	i, found := slices.BinarySearchFunc(x.sorted, h.Under(), func(p *schema.Hold, f schema.Fence) int { return cmp.Compare(p.Fence, f) })
	if !found || h.Under() >= h.Fence {
		return nil
	}
	return x.sorted[i]
}

func (x *exclusion) add(h *schema.Hold) error {
	switch {
	case h.Fence > x.fence:
		return fmt.Errorf("I2: fence %d has not been given out yet", h.Fence)
	case h.Contact != schema.ContactFresh && (h.Failover == 0 || h.Pin.Pinned), failsOverEarly(h, x.now):
		return fmt.Errorf("I23: fence %d could fail over too early", h.Fence)
	case h.Under() != 0:
		return x.addGuest(h)
	}
	for i, name := range h.Locks {
		key, share := divisionKey{lock: name}, h.ShareOf(name)
		fits := x.enter(key, share.Mode)
		if fits && share.Mode == schema.Slots {
			fits = x.takeShare(key, share, h.SlotsOf(i))
		}
		if !fits {
			return fmt.Errorf("I1: %s has holders that exclude each other", wire.Brief(name))
		}
	}
	return nil
}

func (x *exclusion) addGuest(h *schema.Hold) error {
	parent := x.parent(h)
	if parent == nil || !subset(h.Locks, parent.Locks) || !liesWithin(h, parent) {
		return fmt.Errorf("I27: the guest %d has no parent with its locks and slots", h.Fence)
	}
	if !isPart(h) {
		return nil
	}
	for parent.Under() != 0 && !isPart(parent) { // see Machine.divided; add has accepted all ancestors
		parent = x.parent(parent)
	}
	for i, name := range h.Locks {
		key, numbers, mode := divisionKey{parent.Fence, name}, h.SlotsOf(i), schema.Slots
		if len(numbers) == 0 {
			mode = schema.Exclusive
		}
		fits := x.enter(key, mode) && x.take(key, numbers, parent.SlotsIn(name))
		if !fits {
			return fmt.Errorf("I30: parts of fence %d overlap in %s", parent.Fence, wire.Brief(name))
		}
	}
	return nil
}

// enter notes a holder's mode, and reports whether the earlier holders allow it.
func (x *exclusion) enter(key divisionKey, mode schema.Mode) bool {
	earlier, held := x.modes[key]
	x.modes[key] = mode
	return !held || mode == earlier && mode != schema.Exclusive
}

func (x *exclusion) slots(key divisionKey) *slotSet {
	if x.taken[key] == nil {
		x.taken[key] = new(slotSet)
	}
	return x.taken[key]
}

// takeShare is take for a holder of a pool. Below FormatPools, slots have no numbers, and only their count matters.
func (x *exclusion) takeShare(key divisionKey, share schema.Share, numbers []uint32) bool {
	if x.format < schema.FormatPools {
		numbers = x.slots(key).appendFree(nil, 1, nil)
		return numbers[0] < share.Count && x.take(key, numbers, nil)
	}
	return len(numbers) == int(share.Take) && x.take(key, numbers, nil)
}

// take notes slots, and reports whether they were free. For stock, see position.
func (x *exclusion) take(key divisionKey, numbers, stock []uint32) bool {
	set := x.slots(key)
	for _, number := range numbers {
		at := position(stock, number)
		if int(at/64) < len(set.words) && set.words[at/64]>>(at%64)&1 != 0 {
			return false
		}
		set.put(at, true)
	}
	return true
}

// failsOverEarly reports whether the hold could lose its locks before its holder has paused.
func failsOverEarly(h *schema.Hold, now schema.Millis) bool {
	timed := h.Contact == schema.ContactLate || h.Contact == schema.ContactWanted
	mayFailOver := h.Contact >= schema.ContactLate && (!timed || h.Due() != 0)
	return mayFailOver && !h.Overdue(max(now, h.Due()))
}

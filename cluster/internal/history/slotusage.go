package history

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// maxSlotUsages limits api.Usage.BySlot.
// The list has the slots with the most failures.
const maxSlotUsages = 256

// slotTally counts the runs of one lock by slot. It has no more entries than the lock has had slots in use at once.
type slotTally map[uint32]api.SlotUsage

// add counts guests too, because the jobs under a reservation are the ones that fail.
func (t slotTally) add(r *Record, lock string) {
	if r.Kind != Hold || r.Reserved || r.Exit == schema.ExitNotRun {
		return
	}
	for _, n := range r.SlotsOf(lock) {
		u := t[n]
		u.Slot, u.Runs = n, u.Runs+1
		if r.failedByItself() {
			u.Failed++
		}
		t[n] = u
	}
}

// failedByItself reports whether the command of a run has started, and has failed without being ended by the cluster.
// Only such a failure may be the fault of a device.
func (r *Record) failedByItself() bool {
	status, _ := r.Exit.Status()
	endedByItself := r.Cause == schema.CauseOwner || r.Cause == schema.CauseProcessGone
	return r.Failed() && endedByItself && r.Exit != schema.Unstarted(status)
}

// finish returns BySlot and MoreSlots of an api.Usage. For stopped, see Present.
func (t slotTally) finish(stopped string) (list []api.SlotUsage, more int) {
	numbers, _ := explain.ParseSlotRanges(stopped) // it fails only for ""
	for _, n := range numbers {
		u := t[n]
		u.Slot, u.Stopped = n, true
		t[n] = u
	}
	weight := func(u api.SlotUsage) int {
		if u.Stopped {
			return u.Failed + 1
		}
		return u.Failed
	}
	list = slices.SortedFunc(maps.Values(t), func(a, b api.SlotUsage) int {
		return cmp.Or(cmp.Compare(weight(b), weight(a)), cmp.Compare(a.Slot, b.Slot))
	})
	list = list[:min(len(list), maxSlotUsages)]
	slices.SortFunc(list, func(a, b api.SlotUsage) int { return cmp.Compare(a.Slot, b.Slot) })
	return list, len(t) - len(list)
}

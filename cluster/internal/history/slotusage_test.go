package history

import (
	"slices"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestUsageOfALargePoolKeepsItsFailingAndStoppedSlots(t *testing.T) {
	slots := slotTally{}
	add := func(r Record, n uint32) {
		r.Kind, r.Cause, r.Locks, r.Slots, r.Takes = Hold, schema.CauseOwner, []string{"seat", "gpu"}, []uint32{7, n}, []uint32{1, 1}
		slots.add(&r, "gpu")
	}
	for n := range uint32(1000) {
		add(Record{Exit: schema.Exited(0)}, n)
	}
	add(Record{Reserved: true}, 900)
	add(Record{Exit: schema.Exited(1), Under: 1}, 900)
	list, more := slots.finish("950")
	want := []api.SlotUsage{{Slot: 900, Runs: 2, Failed: 1}, {Slot: 950, Runs: 1, Stopped: true}}
	if more != 1000-maxSlotUsages || !slices.Equal(list[maxSlotUsages-2:], want) {
		t.Errorf("got %v and %d more, want %v at the end", list, more, want)
	}
}

func TestOnlyACommandsOwnFailureCountsAgainstItsSlot(t *testing.T) {
	failures := func(cause schema.Cause, exit schema.Exit) int {
		slots := slotTally{}
		slots.add(&Record{Kind: Hold, Cause: cause, Exit: exit, Job: schema.Job{Reports: true}, Locks: []string{"gpu"}, Slots: []uint32{0}, Takes: []uint32{1}}, "gpu")
		return slots[0].Failed
	}
	for _, cause := range []schema.Cause{
		schema.CausePreempted, schema.CauseDrained, schema.CauseReplaced, schema.CauseBroken, schema.CauseLimit, schema.CauseLease, schema.CauseFailover, schema.CauseUnreserved,
	} {
		if failures(cause, schema.Exited(143)) != 0 {
			t.Errorf("a run that has ended by %v counts", cause)
		}
	}
	got := []int{failures(schema.CauseOwner, schema.Unstarted(127)), failures(schema.CauseOwner, schema.Exited(1)), failures(schema.CauseProcessGone, schema.ExitUnknown)}
	if !slices.Equal(got, []int{0, 1, 1}) {
		t.Errorf("a missing program, a status and a crash count as %v", got)
	}
}

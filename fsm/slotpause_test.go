package fsm

import (
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestStoppedSlotsAreReadBackAtTheirLimits(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatSlotPauses})
	c := schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: strings.Repeat("n", schema.MaxName)}, By: strings.Repeat("b", schema.MaxOwner), Reason: strings.Repeat("r", schema.MaxPauseReason)}
	do := func(c schema.Command, want schema.Code) {
		t.Helper()
		r := m.Apply(recode(t, schema.Entry{Proposals: []schema.Proposal{{Command: c}}})).Results[0]
		if r.Code != want {
			t.Fatalf("%T: got %+v, want %v", c, r, want)
		}
	}
	for from := uint32(schema.MaxSlots - schema.MaxPauses); from < schema.MaxSlots; from += schema.MaxTake {
		c.Slots = nil
		for n := range uint32(schema.MaxTake) {
			c.Slots = append(c.Slots, from+n)
		}
		do(c, schema.Done)
	}
	do(schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: "gpu", Slots: []uint32{0}}}, schema.Refused)
	again, err := restoreFlawless(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	last := schema.Paused{Pause: schema.Pause{Scope: schema.ScopeSlot, Name: c.Lock, By: c.By, Reason: c.Reason}, Slot: schema.MaxSlots - 1}
	if !slices.Equal(again.Pauses(), m.Pauses()) || again.Pauses()[schema.MaxPauses-1] != last {
		t.Error("the restored stops differ")
	}
	do(schema.ReclaimSlots(c.PoolSlots), schema.Done)
	do(schema.UnpauseSlots(c.PoolSlots), schema.Done)
	for _, bad := range [][]uint32{nil, {schema.MaxSlots}, {1, 1}, {2, 1}, append([]uint32{0}, c.Slots...)} {
		if schema.Validate(schema.UnpauseSlots{Lock: "gpu", Slots: bad}) == nil {
			t.Errorf("a bad list of %d numbers is valid", len(bad))
		}
	}
}

func TestStoppedSlotCoversNoLockAndNoHost(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatSlotPauses}, schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: "n1.gpu", Slots: []uint32{0}}})
	if found := m.Pauses().Covering([]string{"n1.gpu"}, "n1"); found != nil || len(m.Pauses()) != 1 {
		t.Errorf("got %v of %v", found, m.Pauses())
	}
}

// A job has the slots 0 and 1 of three, and waits inside that hold for one more. Another job has slot 2.
func TestWaitForOwnSlotsBesideAStoppedOneIsADeadlock(t *testing.T) {
	for _, stored := range []uint32{0, 3} {
		for slot, deadlocks := range []int{0, 0, 1, 0} {
			take := func(owner string, n uint32, inside ...schema.Outer) schema.Acquire {
				return schema.Acquire{Owner: owner, Locks: []string{"gpu"}, Mode: schema.Slots, Slots: 3, Block: true, Extras: schema.Extras{Terms: &schema.Terms{Take: n}, Inside: inside}}
			}
			b, stop := newJobBench(t, formatStopCycles), schema.PoolSlots{Lock: "gpu", Slots: []uint32{uint32(slot)}}
			want := func(c schema.Command, want int) {
				t.Helper()
				b.do(c)
				b.do(schema.FindDeadlocks{})
				got := b.m.Deadlocks()
				if len(got) != want || want > 0 && !strings.HasSuffix(got[0].Text, "which has stopped slots") {
					t.Errorf("stored count %d, slot %d, after %T: got %+v, want %d deadlocks", stored, slot, c, got, want)
				}
			}
			b.do(schema.SetSlots{Lock: "gpu", Count: stored})
			job, other := b.do(take("job", 2)), b.do(take("other", 1))
			want(take("step", 1, schema.Outer{Fence: job.Fence}), 0)
			want(schema.PauseSlots{PoolSlots: stop}, deadlocks)
			want(schema.Release{Fence: other.Fence}, deadlocks)
			want(schema.UnpauseSlots(stop), 0)
		}
	}
}

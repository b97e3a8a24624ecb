package fsm

import (
	"slices"
	"strings"
	"testing"
)

func TestStoppedSlotsAreReadBackAtTheirLimits(t *testing.T) {
	m := New()
	apply(m, UseFormat{FormatSlotPauses})
	c := PauseSlots{PoolSlots{Lock: strings.Repeat("n", MaxName)}, strings.Repeat("b", MaxOwner), strings.Repeat("r", MaxPauseReason)}
	do := func(c Command, want Code) {
		t.Helper()
		r := m.Apply(recode(t, Entry{Proposals: []Proposal{{Command: c}}})).Results[0]
		if r.Code != want {
			t.Fatalf("%T: got %+v, want %v", c, r, want)
		}
	}
	for from := uint32(MaxSlots - maxPauses); from < MaxSlots; from += MaxTake {
		c.Slots = nil
		for n := range uint32(MaxTake) {
			c.Slots = append(c.Slots, from+n)
		}
		do(c, Done)
	}
	do(PauseSlots{PoolSlots: PoolSlots{"gpu", []uint32{0}}}, Refused)
	again, err := restoreFlawless(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	last := Paused{Pause: Pause{ScopeSlot, c.Lock, c.By, c.Reason}, Slot: MaxSlots - 1}
	if !slices.Equal(again.Pauses(), m.Pauses()) || again.Pauses()[maxPauses-1] != last {
		t.Error("the restored stops differ")
	}
	do(ReclaimSlots(c.PoolSlots), Done)
	do(UnpauseSlots(c.PoolSlots), Done)
	for _, bad := range [][]uint32{nil, {MaxSlots}, {1, 1}, {2, 1}, append([]uint32{0}, c.Slots...)} {
		if Validate(UnpauseSlots{"gpu", bad}) == nil {
			t.Errorf("a bad list of %d numbers is valid", len(bad))
		}
	}
}

func TestStoppedSlotCoversNoLockAndNoHost(t *testing.T) {
	m := New()
	apply(m, UseFormat{FormatSlotPauses}, PauseSlots{PoolSlots: PoolSlots{"n1.gpu", []uint32{0}}})
	if found := m.Pauses().Covering([]string{"n1.gpu"}, "n1"); found != nil || len(m.Pauses()) != 1 {
		t.Errorf("got %v of %v", found, m.Pauses())
	}
}

// A job has the slots 0 and 1 of three, and waits inside that hold for one more. Another job has slot 2.
func TestWaitForOwnSlotsBesideAStoppedOneIsADeadlock(t *testing.T) {
	for _, stored := range []uint32{0, 3} {
		for slot, deadlocks := range []int{0, 0, 1, 0} {
			take := func(owner string, n uint32, inside ...Outer) Acquire {
				return Acquire{Owner: owner, Locks: []string{"gpu"}, Mode: Slots, Slots: 3, Block: true, Extras: Extras{Terms: &Terms{Take: n}, Inside: inside}}
			}
			b, stop := newJobBench(t, formatStopCycles), PoolSlots{"gpu", []uint32{uint32(slot)}}
			want := func(c Command, want int) {
				t.Helper()
				b.do(c)
				b.do(FindDeadlocks{})
				got := b.m.Deadlocks()
				if len(got) != want || want > 0 && !strings.HasSuffix(got[0].Text, "which has stopped slots") {
					t.Errorf("stored count %d, slot %d, after %T: got %+v, want %d deadlocks", stored, slot, c, got, want)
				}
			}
			b.do(SetSlots{Lock: "gpu", Count: stored})
			job, other := b.do(take("job", 2)), b.do(take("other", 1))
			want(take("step", 1, Outer{Fence: job.Fence}), 0)
			want(PauseSlots{PoolSlots: stop}, deadlocks)
			want(Release{Fence: other.Fence}, deadlocks)
			want(UnpauseSlots(stop), 0)
		}
	}
}

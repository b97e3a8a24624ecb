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

package procfs

import (
	"testing"
	"time"
)

func TestStartTimeIsRestoredToWithinATick(t *testing.T) {
	const began = 1234*time.Second + 567*time.Millisecond
	want := uint64(began / Tick)
	for _, shift := range []time.Duration{0, time.Hour, -time.Minute, -time.Hour, time.Hour + 4*time.Millisecond, -time.Minute - 9*time.Millisecond} {
		got := Unshift(uint64(began+shift)/uint64(Tick), shift)
		if exact := shift%Tick == 0 && began+shift >= 0; got != want && (exact || got+1 != want && got-1 != want) {
			t.Errorf("with a shift of %v: got %d, want %d", shift, got, want)
		}
	}
}

func FuzzBootOffset(f *testing.F) {
	for text, want := range map[string]time.Duration{
		"monotonic           5         0\nboottime           -3 250000000\n": -2750 * time.Millisecond,
		"1 5 0\n7 9 1\n": 9*time.Second + 1,
	} {
		if got, err := parseBootOffset(text); got != want || err != nil {
			f.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := parseBootOffset(text); err != nil && got != 0 {
			t.Errorf("%q: got both %v and %v", text, got, err)
		}
	})
}

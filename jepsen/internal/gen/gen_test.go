package gen

import (
	"reflect"
	"testing"
	"time"
)

func TestSeedDeterminesTheSchedule(t *testing.T) {
	kinds := []string{"kill", "pause", "partition"}
	a := Schedule(7, kinds, time.Minute, DefaultRhythm)
	if b := Schedule(7, kinds, time.Minute, DefaultRhythm); !reflect.DeepEqual(a, b) {
		t.Errorf("the same seed gave two schedules: %v and %v", a, b)
	}
	if b := Schedule(8, kinds, time.Minute, DefaultRhythm); reflect.DeepEqual(a, b) {
		t.Error("two seeds gave the same schedule")
	}
	if len(a) < 6 {
		t.Fatalf("got %d faults in a minute, want at least 6", len(a))
	}
	seen := map[string]bool{}
	var end time.Duration
	for i, f := range a {
		if f.At < end || f.At+f.For >= time.Minute {
			t.Errorf("fault %d at %v for %v overlaps the one before, or ends after the run", i, f.At, f.For)
		}
		end = f.At + f.For
		seen[f.Kind] = true
		if i == len(kinds)-1 && len(seen) != len(kinds) {
			t.Errorf("the first %d faults have only the kinds %v, want all", len(kinds), seen)
		}
	}
}

func TestShortRunHasAllKinds(t *testing.T) {
	kinds := []string{"kill", "pause", "partition"}
	for seed := range uint64(1000) {
		seen := map[string]bool{}
		for _, f := range Schedule(seed, kinds, 7*time.Second, Brisk) {
			seen[f.Kind] = true
		}
		if len(seen) != len(kinds) {
			t.Fatalf("seed %d: got only the kinds %v, want %v", seed, seen, kinds)
		}
	}
}

func TestNoKindsGiveAnEmptySchedule(t *testing.T) {
	if f := Schedule(1, nil, time.Minute, DefaultRhythm); f != nil {
		t.Errorf("got %v, want none", f)
	}
}

func TestSeedDeterminesTheActions(t *testing.T) {
	m := Mix{Locks: 5, Names: 3, Try: 0.3, Read: 0.1, Hold: time.Millisecond, Pause: time.Millisecond}
	a, b, other := NewStream(1, 2, m), NewStream(1, 2, m), NewStream(1, 3, m)
	differ := false
	for range 100 {
		x, y, z := a.Next(), b.Next(), other.Next()
		if !reflect.DeepEqual(x, y) {
			t.Fatalf("the same seed and client gave two actions: %+v and %+v", x, y)
		}
		differ = differ || !reflect.DeepEqual(x, z)
		if len(x.Locks) == 0 || len(x.Locks) > 3 || x.Hold > 5*m.Hold {
			t.Errorf("got %+v, want 1 to 3 locks and a hold of at most 5 ms", x)
		}
	}
	if !differ {
		t.Error("two clients got the same actions")
	}
}

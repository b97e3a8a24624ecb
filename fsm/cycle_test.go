package fsm

import (
	"fmt"
	"iter"
	"math/rand"
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// nestedCommand returns a command for a table in which many jobs wait inside holds.
func nestedCommand(rng *rand.Rand, m *Machine) Command {
	names := []string{"a", "b", "c", "d", "e"}
	owner := fmt.Sprint("u", rng.Intn(12))
	host := fmt.Sprint("h", rng.Intn(3))
	switch rng.Intn(11) {
	case 0, 1, 2:
		return Release{Owner: owner, Locks: names}
	case 4:
		return SetSlots{Lock: names[rng.Intn(5)], Count: uint32(rng.Intn(4))}
	case 3:
		if rng.Intn(3) == 0 {
			return Pause{Scope: ScopeHost, Name: host}
		}
		return Unpause{Scope: ScopeHost, Name: host}
	}
	rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	a := Acquire{Owner: owner, Locks: names[:1+rng.Intn(2)], Choice: Choice(rng.Intn(2)), Mode: min(Mode(rng.Intn(5)), Slots), Block: true, Process: Process{Host: host}}
	if a.Priority, a.NoDeadlock = int32(rng.Intn(3)), rng.Intn(2) == 0; a.Mode == Slots {
		a.Slots, a.Terms = uint32(2+rng.Intn(3)), &Terms{Take: uint32(1 + rng.Intn(2))}
	}
	if holds := m.Holders(names[4]); len(holds) > 0 && rng.Intn(2) == 0 {
		a.Inside = []Outer{{Fence: holds[rng.Intn(len(holds))].Fence}}
	}
	return a
}

// randomSeeds yields the seeds below n, or only each eleventh of them, unless the run is thorough.
func randomSeeds(n int64) iter.Seq[int64] {
	step := int64(11)
	if testenv.Thorough() {
		step = 1
	}
	return func(yield func(int64) bool) {
		for seed := int64(0); seed < n; seed += step {
			more := yield(seed)
			if !more {
				return
			}
		}
	}
}

// The table searches only when DeadlocksChanged asks for it. The twin searches after every step.
func TestEveryStepThatClosesACycleIsNoticed(t *testing.T) {
	testenv.Sequential(t)
	closers := map[string]int{}
	for seed := range randomSeeds(150) {
		rng, m, simple := rand.New(rand.NewSource(seed)), New(), newTwin()
		m.format, simple.format = FormatQueues, FormatQueues
		stops := seed%2 == 1
		if stops {
			m.format, simple.format = formatStopCycles, formatStopCycles
		}
		find := Entry{Proposals: []Proposal{{Command: FindDeadlocks{}}}}
		for i := range 80 {
			c := nestedCommand(rng, m)
			if stops && i%8 == 7 {
				c = PauseSlots{PoolSlots: PoolSlots{string(rune('a' + rng.Intn(5))), []uint32{uint32(rng.Intn(4))}}}
			}
			e := Entry{Proposals: []Proposal{{Command: c}}}
			if got, want := m.Apply(e).Results[0], simple.apply(e).Results[0]; got.Code != want.Code {
				t.Fatalf("seed %d, step %d: %+v: got %+v, want %+v", seed, i, c, got, want)
			}
			var got []Event
			if m.DeadlocksChanged() {
				got = encodedPart(m.Apply(find).Events)
			}
			for j, e := range got {
				if again, _, err := DecodeEvent(AppendEvent(nil, e)); err != nil || !reflect.DeepEqual(again, e) {
					t.Fatalf("%+v is decoded as %+v, %v", e, again, err)
				}
				got[j].Cycle = nil
				closers[fmt.Sprintf("%T", c)]++
			}
			if want := simple.apply(find).Events; !reflect.DeepEqual(got, want) || len(m.Deadlocks()) != len(simple.warned) || m.DeadlocksChanged() {
				t.Fatalf("seed %d, step %d: got %+v and %d deadlocks, want %+v and %d", seed, i, got, len(m.Deadlocks()), want, len(simple.warned))
			}
			mustCheck(t, m)
		}
		compareTables(t, m, simple)
	}
	for _, kind := range []string{"fsm.Acquire", "fsm.Unpause", "fsm.SetSlots"} {
		if closers[kind] < 2 && testenv.Thorough() {
			t.Errorf("got %v: too few cycles that a %s closes", closers, kind)
		}
	}
}

package fsm

import (
	"fmt"
	"iter"
	"math/rand"
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// nestedCommand returns a command for a table in which many jobs wait inside holds.
func nestedCommand(rng *rand.Rand, m *Machine) schema.Command {
	names := []string{"a", "b", "c", "d", "e"}
	owner := fmt.Sprint("u", rng.Intn(12))
	host := fmt.Sprint("h", rng.Intn(3))
	switch rng.Intn(11) {
	case 0, 1, 2:
		return schema.Release{Owner: owner, Locks: names}
	case 4:
		return schema.SetSlots{Lock: names[rng.Intn(5)], Count: uint32(rng.Intn(4))}
	case 3:
		if rng.Intn(3) == 0 {
			return schema.Pause{Scope: schema.ScopeHost, Name: host}
		}
		return schema.Unpause{Scope: schema.ScopeHost, Name: host}
	}
	rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	a := schema.Acquire{Owner: owner, Locks: names[:1+rng.Intn(2)], Choice: schema.Choice(rng.Intn(2)), Mode: min(schema.Mode(rng.Intn(5)), schema.Slots), Block: true, Process: schema.Process{Host: host}}
	if a.Priority, a.NoDeadlock = int32(rng.Intn(3)), rng.Intn(2) == 0; a.Mode == schema.Slots {
		a.Slots, a.Terms = uint32(2+rng.Intn(3)), &schema.Terms{Take: uint32(1 + rng.Intn(2))}
	}
	if holds := m.Holders(names[4]); len(holds) > 0 && rng.Intn(2) == 0 {
		a.Inside = []schema.Outer{{Fence: holds[rng.Intn(len(holds))].Fence}}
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
		m.format, simple.format = schema.FormatQueues, schema.FormatQueues
		stops := seed%2 == 1
		if stops {
			m.format, simple.format = formatStopCycles, formatStopCycles
		}
		find := schema.Entry{Proposals: []schema.Proposal{{Command: schema.FindDeadlocks{}}}}
		for i := range 80 {
			c := nestedCommand(rng, m)
			if stops && i%8 == 7 {
				c = schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: string(rune('a' + rng.Intn(5))), Slots: []uint32{uint32(rng.Intn(4))}}}
			}
			e := schema.Entry{Proposals: []schema.Proposal{{Command: c}}}
			if got, want := m.Apply(e).Results[0], simple.apply(e).Results[0]; got.Code != want.Code {
				t.Fatalf("seed %d, step %d: %+v: got %+v, want %+v", seed, i, c, got, want)
			}
			var got []schema.Event
			if m.DeadlocksChanged() {
				got = encodedPart(m.Apply(find).Events)
			}
			for j, e := range got {
				if again, _, err := schema.DecodeEvent(schema.AppendEvent(nil, e)); err != nil || !reflect.DeepEqual(again, e) {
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
	for _, kind := range []string{"schema.Acquire", "schema.Unpause", "schema.SetSlots"} {
		if closers[kind] < 2 && testenv.Thorough() {
			t.Errorf("got %v: too few cycles that a %s closes", closers, kind)
		}
	}
}

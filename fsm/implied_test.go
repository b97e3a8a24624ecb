package fsm

import (
	"math/rand"
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// nestedStep returns a release, or a request from inside the guest with fence 2, and mostly inside one of its steps.
func nestedStep(rng *rand.Rand, m *Machine, n int) schema.Command {
	holds := m.Snapshot().Holds()
	h := holds[1+rng.Intn(len(holds)-1)]
	if h.Fence > 2 && rng.Intn(4) == 0 {
		return schema.Release{Fence: h.Fence}
	}
	a := schema.Acquire{Owner: "step", ID: schema.RequestID{byte(10 + n)}, Block: true, Choice: schema.Choice(rng.Intn(2))}
	a.Locks = [][]string{{"a"}, {"b"}, {"a", "b"}, {"x"}, {"a", "x"}, {"p"}, {"p"}}[rng.Intn(7)]
	a.Notice, a.Inside = 40, []schema.Outer{holds[1].AsOuter()}
	if a.Locks[0] == "p" {
		a.Mode, a.Slots, a.Terms = schema.Slots, 3, &schema.Terms{Take: uint32(1 + rng.Intn(2))}
	}
	if h.Fence > 2 && rng.Intn(3) != 0 {
		a.Inside = append(a.Inside, h.AsOuter())
	}
	return a
}

func TestDeadlocksOfStepsUnderATicketAreFound(t *testing.T) {
	toldParts := 0
	for seed := range randomSeeds(330) {
		rng, m, simple := rand.New(rand.NewSource(seed)), New(), newTwin()
		m.format, simple.format = formatImpliedParts, formatImpliedParts
		reserve := schema.Acquire{Owner: "ann", ID: schema.RequestID{1}, Locks: []string{"a", "b", "p"}, Choice: schema.All}
		reserve.Amounts, reserve.Terms = []schema.Amount{{}, {}, {Take: 2, Count: 3}}, &schema.Terms{Ticket: schema.Ticket{Seal: schema.Seal{1}}}
		guest := schema.Acquire{Owner: "script", ID: schema.RequestID{2}, Locks: []string{"a"}}
		guest.Notice, guest.Terms = 40, &schema.Terms{Ticket: schema.Ticket{Fence: 1, Seal: schema.Seal{1}}}
		run := func(c schema.Command) {
			e := schema.Entry{Proposals: []schema.Proposal{{Command: c}}}
			got, want := m.Apply(e).Results[0], simple.apply(e).Results[0]
			if got.Code != want.Code || !reflect.DeepEqual(got.Slots, want.Slots) {
				t.Fatalf("seed %d: %+v: got %+v, want %+v", seed, c, got, want)
			}
			mustCheck(t, m)
		}
		run(reserve)
		run(guest)
		for n := range 20 {
			run(nestedStep(rng, m, n))
			run(schema.FindDeadlocks{})
			for _, w := range simple.waits {
				if m.Warned(w.QueueNumber) && w.Request.Parent() != 0 {
					toldParts++
				}
			}
			if len(m.Deadlocks()) != len(simple.warned) {
				t.Fatalf("seed %d, step %d: got %d deadlocks, want those of %v", seed, n, len(m.Deadlocks()), simple.warned)
			}
		}
		compareTables(t, m, simple)
	}
	if toldParts == 0 {
		t.Error("no waiter for a part was in a deadlock")
	}
}

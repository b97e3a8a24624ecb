package fsm

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Jobs that share two pools and a few whole locks end or fail over. Each is granted in the end, as in the twin.
func TestStandbysMatchTheModelAndNobodyStarves(t *testing.T) {
	grants := func(events []schema.Event) (owners []string) {
		for _, e := range events {
			if e.Kind == schema.EventGranted {
				owners = append(owners, e.Owner)
			}
		}
		return owners
	}
	standbys := 0
	for seed := range int64(30) {
		rng, m, simple := rand.New(rand.NewSource(seed)), New(), newTwin()
		m.format, simple.format = formatStandbys, formatStandbys
		apply := func(e schema.Entry) {
			got, want := grants(m.Apply(e).Events), grants(simple.apply(e).Events)
			mustCheck(t, m)
			if !slices.Equal(got, want) {
				t.Fatalf("seed %d: %q are granted, want %q", seed, got, want)
			}
		}
		for i := range 16 {
			a := schema.Acquire{Owner: fmt.Sprint(i), Choice: schema.All, Block: true}
			a.Failover = schema.Millis(10_000 + 1000*rng.Intn(20))
			for _, pool := range rng.Perm(2)[:1+rng.Intn(4)/3] {
				a.Locks = append(a.Locks, fmt.Sprint("pool", pool))
				a.Amounts = append(a.Amounts, schema.Amount{Take: uint32(1 + rng.Intn(2)), Count: uint32(5 + rng.Intn(2))})
			}
			for _, job := range rng.Perm(4)[:rng.Intn(3)] {
				a.Locks, a.Amounts = append(a.Locks, fmt.Sprint("job", job)), append(a.Amounts, schema.Amount{})
			}
			apply(schema.Entry{Proposals: []schema.Proposal{{Command: a}}})
			if m.StandsBy(&a, a.Locks[0]) && m.Counts().Waits > 0 {
				standbys++
			}
		}
		for step := 0; m.Counts().Waits > 0; step++ {
			next, due := m.NextDeadline()
			switch {
			case step > 1000 || len(m.holds.claims) == 0:
				t.Fatalf("seed %d: %d waiters starve", seed, m.Counts().Waits)
			case due && rng.Intn(4) != 0:
				apply(schema.Entry{Now: next})
			default:
				h := m.holds.claims[rng.Intn(len(m.holds.claims))].hold
				apply(schema.Entry{Now: m.Now(), Proposals: []schema.Proposal{{Command: schema.Release{Owner: h.Owner, Locks: h.Locks}}}})
			}
		}
	}
	if standbys < 30 {
		t.Errorf("only %d requests were standbys", standbys)
	}
}

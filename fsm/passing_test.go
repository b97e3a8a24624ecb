package fsm

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// I28: a request is granted at the same time, whether or not later requests exist.
func TestLaterRequestsDelayNoEarlierOne(t *testing.T) {
	testenv.Sequential(t)
	passed := 0
	for seed := range int64(200) {
		rng := rand.New(rand.NewSource(seed))
		var requests []schema.Acquire
		for i := range 10 {
			a := schema.Acquire{Owner: fmt.Sprint(i), Choice: schema.All, Block: true, Limit: schema.Millis(1 + rng.Intn(50))}
			for _, pool := range rng.Perm(3)[:1+rng.Intn(2)] {
				a.Locks = append(a.Locks, fmt.Sprint(pool))
				a.Amounts = append(a.Amounts, schema.Amount{Take: uint32(1 + rng.Intn(3)), Count: uint32(3 + 3*pool + rng.Intn(3))})
			}
			requests = append(requests, a)
		}
		all := grantTimes(t, requests)
		for i, a := range requests {
			if alone := grantTimes(t, requests[:i+1])[a.Owner]; all[a.Owner] != alone {
				t.Fatalf("seed %d: request %d is granted at %d, but at %d without the later ones", seed, i, all[a.Owner], alone)
			}
			if slices.ContainsFunc(requests[:i], func(o schema.Acquire) bool { return meet(o.Locks, a.Locks) && all[o.Owner] > all[a.Owner] }) {
				passed++
			}
		}
	}
	if passed < 50 {
		t.Errorf("only %d requests have passed a waiter", passed)
	}
}

func grantTimes(t *testing.T, requests []schema.Acquire) map[string]schema.Millis {
	m, times := New(), map[string]schema.Millis{}
	e := schema.Entry{Proposals: []schema.Proposal{{Command: schema.UseFormat{Format: schema.FormatAmounts}}}}
	for _, a := range requests {
		e.Proposals = append(e.Proposals, schema.Proposal{Command: a})
	}
	for more := true; more; e.Now, more = m.NextDeadline() {
		for _, v := range m.Apply(e).Events {
			if v.Kind == schema.EventGranted {
				times[v.Owner] = v.At
			}
		}
		mustCheck(t, m)
		e.Proposals = nil
	}
	return times
}

// BenchmarkPassing takes and releases a slot behind the longest queue that a request can pass.
func BenchmarkPassing(b *testing.B) {
	m := New()
	apply := func(c schema.Command) schema.Result {
		return m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: c}}}).Results[0]
	}
	apply(schema.UseFormat{Format: schema.FormatAmounts})
	for i := range 1 + maxPassed {
		apply(schema.Acquire{Owner: fmt.Sprint(i), Locks: []string{"pool", "dir"}, Choice: schema.All, Block: true, Amounts: []schema.Amount{{Take: 1, Count: 1000}, {}}})
	}
	for b.Loop() {
		r := apply(schema.Acquire{Owner: "late", Locks: []string{"pool"}, Mode: schema.Slots, Slots: 1000})
		if r.Code != schema.Granted {
			b.Fatal(r.Code)
		}
		apply(schema.Release{Fence: r.Fence})
	}
}

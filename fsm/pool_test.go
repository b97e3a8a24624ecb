package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func withTerms(owner string, t schema.Terms) schema.Acquire {
	return schema.Acquire{Owner: owner, Locks: []string{"gpu"}, Block: true, Extras: schema.Extras{Notice: 100, Command: "make", Terms: &t}}
}

// tableWithPools has a reservation (fence 1), its guest (2), a job (3) and two waiters.
func tableWithPools(t testing.TB) *Machine {
	t.Helper()
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatPools}, schema.SetSlots{Lock: "gpu", Count: 4, By: "root"},
		withTerms("ann", schema.Terms{Take: 2, Reason: "demo", Ticket: schema.Ticket{Seal: schema.Seal{1}}}), withTerms("step", schema.Terms{Ticket: schema.Ticket{Fence: 1, Seal: schema.Seal{1}}}),
		withTerms("bob", schema.Terms{Take: 1}), withTerms("cat", schema.Terms{Take: 4, Newest: true}), withTerms("dan", schema.Terms{Take: 1}))
	mustCheck(t, m)
	return m
}

func TestCheckFindsDamagedPools(t *testing.T) {
	for want, damage := range map[string]func(*Machine){
		"I1: the 3 held slots":           func(m *Machine) { m.Hold(3).Detail.Numbers[0] = 1 },
		"I8: the slots":                  func(m *Machine) { m.locks.get("gpu").pool.taken.put(9, true) },
		"I25: the stored count":          func(m *Machine) { m.pools = append(m.pools, m.pools[0]) },
		"I25: queue number 1 can never":  func(m *Machine) { m.pools[0].Count = 3 },
		"I26: two waiters":               func(m *Machine) { m.waits.byKey.get(2).wait.Request.Terms.Newest = true },
		"I27: the reservation 1 has":     func(m *Machine) { m.Hold(1).Process.PID = 1 },
		"I27: the guest 2 has no parent": func(m *Machine) { m.Hold(2).Detail.Ticket.Fence = 9 },
		"I27: the guest 2 has not bee":   func(m *Machine) { m.Hold(1).Ending = &schema.Ending{Cause: schema.CauseLimit} },
	} {
		m := tableWithPools(t)
		if damage(m); !strings.Contains(fmt.Sprint(m.Check()), want) {
			t.Errorf("got %v, want %s", m.Check(), want)
		}
	}
}

// Releases shuffle the list of holds, and a snapshot sorts it. The numbers must not depend on that.
func TestOldHoldersGetTheSameNumbersOnEveryReplica(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatRuns})
	for i := range 200 {
		apply(m, schema.Acquire{Owner: fmt.Sprint(i), Locks: []string{"gpu"}, Mode: schema.Slots, Slots: 200})
	}
	apply(m, schema.Release{Fence: 1}, schema.Release{Fence: 2})
	other, err := Restore(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	apply(m, schema.UseFormat{Format: schema.FormatPools})
	if apply(other, schema.UseFormat{Format: schema.FormatPools}); m.Digest() != other.Digest() {
		t.Error("the replicas differ")
	}
	got := apply(m, schema.Release{Fence: 3 + 63}, schema.Release{Fence: 3 + 128}, schema.SetSlots{Lock: "gpu", Count: 200}, withTerms("new", schema.Terms{Take: 3})).Results[0]
	if mustCheck(t, m); !slices.Equal(got.Slots, []uint32{63, 128, 198}) {
		t.Errorf("got %+v, want the two gaps and the next number", got)
	}
}

func TestNewestRequestsAreBounded(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatPools})
	for i := range maxArrivals/schema.MaxLocks + 1 {
		a := withTerms(fmt.Sprint(i), schema.Terms{Newest: true})
		a.Locks = nil
		for j := range schema.MaxLocks {
			a.Locks = append(a.Locks, fmt.Sprint(j, "/", i))
		}
		m.Apply(schema.Entry{Now: schema.Millis(i), Proposals: []schema.Proposal{{Command: a}}})
	}
	mustCheck(t, m)
	if _, kept := m.arrivals.search("9/0"); kept || len(m.arrivals) != maxArrivals {
		t.Errorf("got %d requests, with the oldest: %v", len(m.arrivals), kept)
	}
}

func BenchmarkGrantInAFullPool(b *testing.B) {
	for _, size := range []int{8, 10_000} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			m := New()
			apply(m, schema.UseFormat{Format: schema.FormatPools}, schema.SetSlots{Lock: "gpu", Count: uint32(size)})
			for i := range size {
				apply(m, withTerms(fmt.Sprint(i), schema.Terms{Take: 1}))
			}
			for f := schema.Fence(1); b.Loop(); f++ {
				apply(m, schema.Release{Fence: f}, withTerms(m.Hold(f).Owner, schema.Terms{Take: 1}))
			}
		})
	}
}

package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func withTerms(owner string, t Terms) Acquire {
	return Acquire{Owner: owner, Locks: []string{"gpu"}, Block: true, Extras: Extras{Notice: 100, Command: "make", Terms: &t}}
}

// tableWithPools has a reservation (fence 1), its guest (2), a job (3) and two waiters.
func tableWithPools(t testing.TB) *Machine {
	t.Helper()
	m := New()
	apply(m, UseFormat{FormatPools}, SetSlots{Lock: "gpu", Count: 4, By: "root"},
		withTerms("ann", Terms{Take: 2, Reason: "demo", Pass: Pass{Seal: Seal{1}}}), withTerms("step", Terms{Pass: Pass{1, Seal{1}}}),
		withTerms("bob", Terms{Take: 1}), withTerms("cat", Terms{Take: 4, Newest: true}), withTerms("dan", Terms{Take: 1}))
	mustCheck(t, m)
	return m
}

func TestCheckFindsDamagedPools(t *testing.T) {
	for want, damage := range map[string]func(*Machine){
		"I1: the 3 held slots":           func(m *Machine) { m.Hold(3).Detail.Numbers[0] = 1 },
		"I8: the slots":                  func(m *Machine) { m.locks.get("gpu").pool.taken.put(9, true) },
		"I25: the stored count":          func(m *Machine) { m.pools = append(m.pools, m.pools[0]) },
		"I25: ticket 1 can never":        func(m *Machine) { m.pools[0].Count = 3 },
		"I26: two waiters":               func(m *Machine) { m.waits.byKey.get(2).wait.Request.Terms.Newest = true },
		"I27: the reservation 1 has":     func(m *Machine) { m.Hold(1).Process.PID = 1 },
		"I27: the guest 2 has no parent": func(m *Machine) { m.Hold(2).Detail.Pass.Fence = 9 },
		"I27: the guest 2 has not bee":   func(m *Machine) { m.Hold(1).Ending = &Ending{Cause: CauseLimit} },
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
	apply(m, UseFormat{FormatRuns})
	for i := range 200 {
		apply(m, Acquire{Owner: fmt.Sprint(i), Locks: []string{"gpu"}, Mode: Slots, Slots: 200})
	}
	apply(m, Release{Fence: 1}, Release{Fence: 2})
	other, err := Restore(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	apply(m, UseFormat{FormatPools})
	if apply(other, UseFormat{FormatPools}); m.Digest() != other.Digest() {
		t.Error("the replicas differ")
	}
	got := apply(m, Release{Fence: 3 + 63}, Release{Fence: 3 + 128}, SetSlots{Lock: "gpu", Count: 200}, withTerms("new", Terms{Take: 3})).Results[0]
	if mustCheck(t, m); !slices.Equal(got.Slots, []uint32{63, 128, 198}) {
		t.Errorf("got %+v, want the two gaps and the next number", got)
	}
}

func TestNewestRequestsAreBounded(t *testing.T) {
	m := New()
	apply(m, UseFormat{FormatPools})
	for i := range maxArrivals/MaxLocks + 1 {
		a := withTerms(fmt.Sprint(i), Terms{Newest: true})
		a.Locks = nil
		for j := range MaxLocks {
			a.Locks = append(a.Locks, fmt.Sprint(j, "/", i))
		}
		m.Apply(Entry{Now: Millis(i), Proposals: []Proposal{{Command: a}}})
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
			apply(m, UseFormat{FormatPools}, SetSlots{Lock: "gpu", Count: uint32(size)})
			for i := range size {
				apply(m, withTerms(fmt.Sprint(i), Terms{Take: 1}))
			}
			for f := Fence(1); b.Loop(); f++ {
				apply(m, Release{Fence: f}, withTerms(m.Hold(f).Owner, Terms{Take: 1}))
			}
		})
	}
}

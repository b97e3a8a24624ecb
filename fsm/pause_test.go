package fsm

import (
	"bytes"
	"fmt"
	"math/rand"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// recoveredTableWithPauses returns a recovered table whose settle time has not passed yet. It has
// one pause of each scope, and a waiter on the drained host.
func recoveredTableWithPauses(t testing.TB) *Machine {
	t.Helper()
	m := tableWithRevokedTokens(t)
	m.Recover(1_800_000_000, 60_000)
	apply(m,
		schema.Pause{Scope: schema.ScopeHost, Name: "h1", By: "root", Reason: "new disk"}, schema.Pause{Scope: schema.ScopeLock, Name: "b"}, schema.Pause{Name: "ci/"},
		schema.Acquire{Owner: "bob", Locks: []string{"a"}, Block: true, Process: schema.Process{Host: "h1"}},
	)
	mustCheck(t, m)
	return m
}

func TestDrainedHostIsFoundWithAndWithoutItsDomain(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatPauses}, schema.Pause{Scope: schema.ScopeHost, Name: "n1"}, schema.Pause{Scope: schema.ScopeHost, Name: "n2.a.example"}, schema.Pause{Scope: schema.ScopeLock, Name: "n3"})
	for host, want := range map[string]bool{
		"n1": true, "N1": true, "n1.a.example": true, "n2": true, "N2.A.example": true,
		"n10": false, "n": false, "n2.b.example": false, "n2.a": false, "n3": false, "": false,
	} {
		if got := m.drained(schema.Process{Host: host}); got != want {
			t.Errorf("%q: got drained %v, want %v", host, got, want)
		}
	}
}

func TestTooManyPausesAreRefused(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatPauses})
	for i := range schema.MaxPrefixes {
		apply(m, schema.Pause{Name: fmt.Sprint(i)})
	}
	if r := apply(m, schema.Pause{Name: "x"}).Results[0]; r.Code != schema.Refused || !strings.Contains(r.Reason, "prefixes") {
		t.Errorf("one prefix too many: got %+v, want a refusal", r)
	}
	for i := len(m.pauses); i < schema.MaxPauses; i++ { // each command copies the list, so fill it directly
		m.pauses = append(m.pauses, schema.Paused{Pause: schema.Pause{Scope: schema.ScopeLock, Name: fmt.Sprintf("%05d", i)}})
	}
	if r := apply(m, schema.Pause{Scope: schema.ScopeHost, Name: "h"}).Results[0]; r.Code != schema.Refused {
		t.Errorf("one pause too many: got %+v, want a refusal", r)
	}
	if _, err := restoreFlawless(encode(t, m)); err != nil {
		t.Error(err)
	}
}

// Random tables are recovered, and then get more random commands.
func TestRecoveredTableKeepsHoldsAndGrantsNothingUntilSettled(t *testing.T) {
	const unix, settle = 1_800_000_000, 300
	later := 0
	for seed := range int64(40) {
		b := make([]byte, 4000)
		rand.New(rand.NewSource(seed)).Read(b)
		m := New()
		for s := (&script{b: b[:2000], table: m}); !s.done(); {
			m.Apply(s.entry())
		}
		before, began := m.Snapshot(), m.Now()
		m.Recover(unix, settle)
		mustCheck(t, m)
		if c := m.Counts(); c.Waits+c.Nodes+c.Orders != 0 {
			t.Fatalf("seed %d: the recovered table has waiters, nodes or orders: %+v", seed, c)
		}
		if len(before.orders.Open) == 0 && m.Snapshot().HoldsDigest() != before.HoldsDigest() { // an order may end its hold
			t.Fatalf("seed %d: the holds have changed", seed)
		}
		for s := (&script{b: b[2000:], table: m}); !s.done(); {
			e := s.entry()
			e.Now += began
			for _, v := range m.Apply(e).Events {
				if v.Kind != schema.EventGranted {
					continue
				}
				if later++; v.At <= began+settle || v.Fence <= unix<<20 {
					t.Fatalf("seed %d: fence %d was granted %d ms after the recovery", seed, v.Fence, v.At-began)
				}
			}
			mustCheck(t, m)
		}
		encoded := encode(t, m)
		if back, err := restoreFlawless(encoded); err != nil || !bytes.Equal(encode(t, back), encoded) {
			t.Fatalf("seed %d: the snapshot does not give the same table: %v", seed, err)
		}
	}
	if later < 40 {
		t.Errorf("got %d grants after the settling: too few for a useful test", later)
	}
}

func TestHoldsDigestShowsEveryChangeOfAHold(t *testing.T) {
	m := New()
	seen := map[uint64]bool{m.Snapshot().HoldsDigest(): true}
	for _, c := range []schema.Command{
		schema.Acquire{Owner: "ann", Locks: []string{"a"}},
		schema.Acquire{Owner: "bob", Locks: []string{"b"}},
		schema.Acquire{Owner: "ann", Locks: []string{"a"}, Limit: 5},
		schema.Release{Owner: "bob", Locks: []string{"b"}},
	} {
		apply(m, c)
		digest := m.Snapshot().HoldsDigest()
		if seen[digest] {
			t.Errorf("after %+v, the digest is one that the table had before", c)
		}
		seen[digest] = true
	}
}

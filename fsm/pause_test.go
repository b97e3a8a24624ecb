package fsm

import (
	"bytes"
	"fmt"
	"math/rand"
	"slices"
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
		if got := m.heldBackByDrain(&schema.Acquire{Process: schema.Process{Host: host}}); got != want {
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

func TestDrainKnowsWhenAnotherMachineHasItsName(t *testing.T) {
	up := func(boot, system, cards string) schema.Host {
		return schema.Host{Origin: schema.Origin{Host: "w1.example", Boot: boot}, Node: true, Computer: schema.Computer{System: system, Cards: cards, IP: boot}}
	}
	old := up("1", "a", "x")
	silent := old
	silent.State = schema.HostSilent
	set := func(list ...schema.Host) schema.Command { return schema.NoteHosts{Set: list} }
	next := func(h schema.Host) schema.Command {
		return schema.NoteHosts{Drop: []schema.Origin{old.Origin}, Set: []schema.Host{h}}
	}
	format, drain, other := schema.UseFormat{Format: schema.FormatDrainedComputers}, schema.Pause{Scope: schema.ScopeHost, Name: "w1"}, up("2", "b", "y")
	for name, c := range map[string]struct {
		commands  []schema.Command
		inherited bool
	}{
		"a new instance":           {[]schema.Command{format, set(old), drain, next(other)}, true},
		"a copy of the image":      {[]schema.Command{format, set(old), drain, next(up("2", "a", "y"))}, true},
		"a reinstallation":         {[]schema.Command{format, set(old), drain, next(up("2", "b", "x"))}, true},
		"the old one is silent":    {[]schema.Command{format, set(old), drain, set(silent, other)}, true},
		"drained while silent":     {[]schema.Command{format, set(silent), drain, next(other)}, true},
		"drained before it came":   {[]schema.Command{format, drain, set(old), next(other)}, true},
		"drained before upgrade":   {[]schema.Command{schema.UseFormat{Format: schema.FormatDrainedComputers - 1}, set(old), drain, format, next(other)}, true},
		"an earlier format":        {[]schema.Command{schema.UseFormat{Format: schema.FormatDrainedComputers - 1}, set(old), drain, next(other)}, false},
		"a reboot":                 {[]schema.Command{format, set(old), drain, next(up("2", "a", "x"))}, false},
		"unknown cards":            {[]schema.Command{format, set(old), drain, next(up("2", "a", ""))}, false},
		"an unknown computer":      {[]schema.Command{format, set(old), drain, next(up("2", "", ""))}, false},
		"both are connected":       {[]schema.Command{format, set(old), drain, set(other)}, false},
		"the drain is repeated":    {[]schema.Command{format, set(old), drain, set(silent, other), drain}, false},
		"only locks are held back": {[]schema.Command{format, set(old), schema.Pause{}, next(other), schema.Pause{Scope: schema.ScopeHost, Name: "w1.elsewhere"}}, false},
	} {
		m := New()
		for _, command := range c.commands {
			apply(m, command)
			mustCheck(t, m)
			var err error
			if m, err = restoreFlawless(encode(t, m)); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		if got := m.InheritedDrains(); slices.Equal(got, []string{"w1"}) != c.inherited || len(m.Pauses()) == 0 {
			t.Errorf("%s: got %q, and the pauses %v", name, got, m.Pauses())
		}
	}
}

func TestRepeatedDrainLeavesASnapshotAsItWas(t *testing.T) {
	record := func(system string) schema.Command {
		return schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "w1", Boot: "1"}, Node: true, Computer: schema.Computer{System: system}}}}
	}
	m, drain := New(), schema.Pause{Scope: schema.ScopeHost, Name: "w1"}
	apply(m, schema.UseFormat{Format: schema.LatestFormat}, record("a"), drain)
	before := m.Snapshot()
	apply(m, record("b"), drain)
	if got := before.Table(0).Pauses[0].Computer.System; got != "a" {
		t.Errorf("the snapshot has the system %q, want a", got)
	}
}

func TestStoppedSlotsAreReadBackAtTheirLimits(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatSlotPauses})
	c := schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: strings.Repeat("n", schema.MaxName)}, By: strings.Repeat("b", schema.MaxOwner), Reason: strings.Repeat("r", schema.MaxPauseReason)}
	do := func(c schema.Command, want schema.Code) {
		t.Helper()
		r := m.Apply(recode(t, schema.Entry{Proposals: []schema.Proposal{{Command: c}}})).Results[0]
		if r.Code != want {
			t.Fatalf("%T: got %+v, want %v", c, r, want)
		}
	}
	for from := uint32(schema.MaxSlots - schema.MaxPauses); from < schema.MaxSlots; from += schema.MaxTake {
		c.Slots = nil
		for n := range uint32(schema.MaxTake) {
			c.Slots = append(c.Slots, from+n)
		}
		do(c, schema.Done)
	}
	do(schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: "gpu", Slots: []uint32{0}}}, schema.Refused)
	again, err := restoreFlawless(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	last := schema.Paused{Pause: schema.Pause{Scope: schema.ScopeSlot, Name: c.Lock, By: c.By, Reason: c.Reason}, Slot: schema.MaxSlots - 1}
	if !slices.Equal(again.Pauses(), m.Pauses()) || again.Pauses()[schema.MaxPauses-1] != last {
		t.Error("the restored stops differ")
	}
	do(schema.ReclaimSlots(c.PoolSlots), schema.Done)
	do(schema.UnpauseSlots(c.PoolSlots), schema.Done)
	for _, bad := range [][]uint32{nil, {schema.MaxSlots}, {1, 1}, {2, 1}, append([]uint32{0}, c.Slots...)} {
		if schema.Validate(schema.UnpauseSlots{Lock: "gpu", Slots: bad}) == nil {
			t.Errorf("a bad list of %d numbers is valid", len(bad))
		}
	}
}

func TestStoppedSlotCoversNoLockAndNoHost(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatSlotPauses}, schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: "n1.gpu", Slots: []uint32{0}}})
	if found := m.Pauses().Covering([]string{"n1.gpu"}, "n1"); found != nil || len(m.Pauses()) != 1 {
		t.Errorf("got %v of %v", found, m.Pauses())
	}
}

// A job has the slots 0 and 1 of three, and waits inside that hold for one more. Another job has slot 2.
func TestWaitForOwnSlotsBesideAStoppedOneIsADeadlock(t *testing.T) {
	for _, stored := range []uint32{0, 3} {
		for slot, deadlocks := range []int{0, 0, 1, 0} {
			take := func(owner string, n uint32, inside ...schema.Outer) schema.Acquire {
				return schema.Acquire{Owner: owner, Locks: []string{"gpu"}, Mode: schema.Slots, Slots: 3, Block: true, Extras: schema.Extras{Terms: &schema.Terms{Take: n}, Inside: inside}}
			}
			b, stop := newJobBench(t, formatStopCycles), schema.PoolSlots{Lock: "gpu", Slots: []uint32{uint32(slot)}}
			want := func(c schema.Command, want int) {
				t.Helper()
				b.do(c)
				b.do(schema.FindDeadlocks{})
				got := b.m.Deadlocks()
				if len(got) != want || want > 0 && !strings.HasSuffix(got[0].Text, "which has stopped slots") {
					t.Errorf("stored count %d, slot %d, after %T: got %+v, want %d deadlocks", stored, slot, c, got, want)
				}
			}
			b.do(schema.SetSlots{Lock: "gpu", Count: stored})
			job, other := b.do(take("job", 2)), b.do(take("other", 1))
			want(take("step", 1, schema.Outer{Fence: job.Fence}), 0)
			want(schema.PauseSlots{PoolSlots: stop}, deadlocks)
			want(schema.Release{Fence: other.Fence}, deadlocks)
			want(schema.UnpauseSlots(stop), 0)
		}
	}
}

package evidence

import (
	"fmt"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/tie"
)

func TestOnlyTheNewestDeparturesAreKept(t *testing.T) {
	s := newScene(t)
	var records schema.Hosts
	for i := range maxDeparted + 1 {
		records = append(records, new(hosts.DepartureRecord(schema.Host{Origin: schema.Origin{Host: "n", Boot: fmt.Sprint(i)}, Node: true}, false, time.UnixMilli(int64(i)))))
	}
	s.leader.restore(records, s.now)
	s.leader.Step(s.now, RoundEnds{})
	kept := (&step{Leader: s.leader}).withDepartures()
	if len(kept) != maxDeparted || len(s.leader.boots) != maxDeparted || kept.Find(records[0].Origin) != nil {
		t.Errorf("%d of %d records are kept, want all but the oldest", len(kept), len(records))
	}
}

func TestNothingIsLeftOfAHostWithoutNodeOrClaims(t *testing.T) {
	s := newScene(t)
	s.play("take a desk\nwait 10s\nrelease a\nwait 2s")
	if len(s.leader.boots)+len(s.table.Hosts()) > 0 {
		t.Errorf("the leader has %d boots, and the table %d", len(s.leader.boots), len(s.table.Hosts()))
	}
}

// sceneWithOverdueHolds has one such hold on each of n hosts, which have long been silent.
func sceneWithOverdueHolds(t testing.TB, n int) *scene {
	s := newScene(t)
	for i := range n {
		name := fmt.Sprint("vm", i)
		a := schema.Acquire{Owner: "ann", Locks: []string{name}, Autounlock: true, Process: schema.Process{Host: name, Boot: name + "-1", PID: 7}}
		a.Failover = 10_000
		s.table.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: a}}})
	}
	for range 5 {
		s.table.Apply(schema.Entry{Now: schema.Millis(s.now.Sub(s.start).Milliseconds())})
		s.leader.Step(s.now, Roster{})
		s.leader.Step(s.now, Listened{})
		for _, c := range s.leader.Step(s.now, RoundEnds{}).Commands {
			s.table.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: c}}})
		}
		s.now = s.now.Add(sleepAfter / 2)
	}
	return s
}

func TestRoundsDoNoWorkForOverdueHolds(t *testing.T) {
	few, many := sceneWithOverdueHolds(t, 2), sceneWithOverdueHolds(t, 200)
	if want, got := testing.AllocsPerRun(5, few.round), testing.AllocsPerRun(5, many.round); got > want+20 {
		t.Errorf("a round makes %v allocations beside 200 overdue holds, and %v beside 2", got, want)
	}
	if len(many.table.Hosts()) != 200 {
		t.Errorf("the table has %d records, want 200", len(many.table.Hosts()))
	}
}

// The leader makes one round a second.
func BenchmarkRoundBeside10000OverdueHolds(b *testing.B) {
	s := sceneWithOverdueHolds(b, 10_000)
	for b.Loop() {
		s.round()
	}
}

func TestManyTiedHoldsTakeTurns(t *testing.T) {
	s := newScene(t)
	const holds = 2*steadyPerRound + 1
	for i := range holds {
		a := schema.Acquire{Owner: "ann", Locks: []string{fmt.Sprint(i)}, Autounlock: true, Lease: 1e6, Process: schema.Process{Host: "desk", PID: 7}}
		s.table.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: a}}})
	}
	s.tie = TieReport{Observation: tie.Observation{Open: tie.Whole}}
	s.play("wait 1s")
	first := len(s.leader.ties.gone)
	s.play("wait 3s")
	if first == holds || len(s.leader.ties.gone) != holds {
		t.Errorf("the leader has asked about %d of %d holds in one round, and about %d in four", first, holds, len(s.leader.ties.gone))
	}
}

func TestManyUnwatchedHoldsTakeTurnsAndStayCounted(t *testing.T) {
	const holds = 3 * unwatchedPerRound
	table := fsm.New()
	take := func(name string) {
		a := schema.Acquire{Owner: "ann", Locks: []string{name}, Autounlock: true, Process: schema.Process{Host: "desk", PID: 7}}
		table.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: a}}})
	}
	for i := range holds {
		take(fmt.Sprint(i))
	}
	var memory ties
	round := func() []*schema.Hold {
		b := new(boot)
		b.Tallies, b.Record.State = table.Origins(), schema.HostUnwatched
		all := b.Tallies[0].Bound
		chosen := memory.choose(&table.View, []*boot{b})
		if left := b.Tallies[0].Bound; left+len(chosen) != all {
			t.Fatalf("of %d unwatched holds, %d are chosen and %d stay counted", all, len(chosen), left)
		}
		return chosen
	}
	round()
	seen := make(map[schema.Fence]bool)
	for i := range 4 {
		take(fmt.Sprint("new", i))
		chosen := round()
		for _, h := range chosen {
			seen[h.Fence] = true
		}
		if newest := schema.Fence(holds + i + 1); len(chosen) > unwatchedPerRound || !seen[newest] {
			t.Errorf("a round asks about %d holds; about the newest one: %v", len(chosen), seen[newest])
		}
	}
	if len(seen) != holds+4 {
		t.Errorf("four rounds have asked about %d of %d holds", len(seen), holds+4)
	}
}

package evidence

import (
	"fmt"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/tie"
)

func TestOnlyTheNewestDeparturesAreKept(t *testing.T) {
	s := newScene(t)
	var records fsm.Hosts
	for i := range maxDeparted + 1 {
		records = append(records, new(hosts.DepartureRecord(fsm.Host{Origin: fsm.Origin{Host: "n", Boot: fmt.Sprint(i)}, Node: true}, false, time.UnixMilli(int64(i)))))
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

func TestManyTiedHoldsTakeTurns(t *testing.T) {
	s := newScene(t)
	const holds = 2*steadyPerRound + 1
	for i := range holds {
		a := fsm.Acquire{Owner: "ann", Locks: []string{fmt.Sprint(i)}, Autounlock: true, Lease: 1e6, Process: fsm.Process{Host: "desk", PID: 7}}
		s.table.Apply(fsm.Entry{Proposals: []fsm.Proposal{{Command: a}}})
	}
	s.tie = TieReport{Sight: tie.Sight{Open: tie.Whole}}
	s.play("wait 1s")
	first := len(s.leader.ties.gone)
	s.play("wait 3s")
	if first == holds || len(s.leader.ties.gone) != holds {
		t.Errorf("the leader has asked about %d of %d holds in one round, and about %d in four", first, holds, len(s.leader.ties.gone))
	}
}

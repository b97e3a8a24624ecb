package view

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
)

func TestWaiterLearnsWhenTheLockOfASilentHostMoves(t *testing.T) {
	m := fsm.New()
	node := m.Apply(fsm.Entry{Proposals: []fsm.Proposal{{Command: fsm.NodeJoin{Name: "s1", Nonce: [16]byte{1}}}}}).Results[0].Node
	for i, c := range []fsm.Command{
		fsm.UseFormat{Format: fsm.LatestFormat},
		fsm.Acquire{Owner: "ann", Locks: []string{"db"}, Process: fsm.Process{Host: "w1", PID: 1}, Extras: fsm.Extras{Failover: 300_000}},
		fsm.NoteHosts{Set: []fsm.Host{{Origin: fsm.Origin{Host: "w1"}, State: fsm.HostSilent}}},
	} {
		m.Apply(fsm.Entry{Now: 1000, Proposals: []fsm.Proposal{{Ask: fsm.Ask{Node: node, Seq: uint64(i + 1)}, Command: c}}})
	}
	news := Obstacles(m, 23_000, []Concern{{Lock: "db"}})[0]
	if len(news) != 1 || news[0].Doubt.Left/1000 != 278 {
		t.Errorf("got %+v, want one hold with 278 s left", news)
	}
}

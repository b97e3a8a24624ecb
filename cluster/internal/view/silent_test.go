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

func TestRebootFreesOnlyIfTheNodeWouldRecogniseIt(t *testing.T) {
	known := fsm.Computer{System: "s"}
	for name, c := range map[string]struct {
		host fsm.Host
		want bool
	}{
		"node":                {fsm.Host{Node: true, Computer: known}, true},
		"no node":             {fsm.Host{}, false},
		"clone":               {fsm.Host{Node: true, Computer: known, Cloned: true}, false},
		"node in a container": {fsm.Host{Node: true}, false},
	} {
		m, p := fsm.New(), fsm.Process{Host: "w1", Boot: "b/1", PID: 1}
		c.host.Origin = p.Origin()
		node := m.Apply(fsm.Entry{Proposals: []fsm.Proposal{{Command: fsm.NodeJoin{Name: "s1", Nonce: [16]byte{1}}}}}).Results[0].Node
		for i, command := range []fsm.Command{
			fsm.UseFormat{Format: fsm.LatestFormat},
			fsm.Acquire{Owner: "ann", Locks: []string{"db"}, Process: p, Autounlock: true, Extras: fsm.Extras{Failover: 300_000}},
			fsm.Renew{Owner: "ann", Fence: 1, Pin: fsm.Pin{Turn: 1, Pinned: true}},
			fsm.NoteHosts{Set: []fsm.Host{c.host}},
		} {
			m.Apply(fsm.Entry{Now: 1000, Proposals: []fsm.Proposal{{Ask: fsm.Ask{Node: node, Seq: uint64(i + 1)}, Command: command}}})
		}
		if got := OfHost(m, 1000, "w1").Holds[0].RebootFrees; got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

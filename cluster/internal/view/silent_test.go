package view

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestWaiterLearnsWhenTheLockOfASilentHostMoves(t *testing.T) {
	m := fsm.New()
	node := m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: schema.NodeJoin{Name: "s1", Nonce: [16]byte{1}}}}}).Results[0].Node
	for i, c := range []schema.Command{
		schema.UseFormat{Format: schema.LatestFormat},
		schema.Acquire{Owner: "ann", Locks: []string{"db"}, Process: schema.Process{Host: "w1", PID: 1}, Extras: schema.Extras{Failover: 300_000}},
		schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "w1"}, State: schema.HostSilent}}},
	} {
		m.Apply(schema.Entry{Now: 1000, Proposals: []schema.Proposal{{Ask: schema.Ask{Node: node, Seq: uint64(i + 1)}, Command: c}}})
	}
	news := Obstacles(&m.View, 23_000, []Concern{{Lock: "db"}})[0]
	if len(news) != 1 || news[0].Doubt.Left/1000 != 278 {
		t.Errorf("got %+v, want one hold with 278 s left", news)
	}
}

func TestRebootFreesOnlyIfTheNodeWouldRecogniseIt(t *testing.T) {
	known := schema.Computer{System: "s"}
	for name, c := range map[string]struct {
		host schema.Host
		want bool
	}{
		"node":                {schema.Host{Node: true, Computer: known}, true},
		"no node":             {schema.Host{}, false},
		"clone":               {schema.Host{Node: true, Computer: known, Cloned: true}, false},
		"node in a container": {schema.Host{Node: true}, false},
	} {
		m, p := fsm.New(), schema.Process{Host: "w1", Boot: "b/1", PID: 1}
		c.host.Origin = p.Origin()
		node := m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: schema.NodeJoin{Name: "s1", Nonce: [16]byte{1}}}}}).Results[0].Node
		for i, command := range []schema.Command{
			schema.UseFormat{Format: schema.LatestFormat},
			schema.Acquire{Owner: "ann", Locks: []string{"db"}, Process: p, Autounlock: true, Extras: schema.Extras{Failover: 300_000}},
			schema.Renew{Owner: "ann", Fence: 1, Pin: schema.Pin{Turn: 1, Pinned: true}},
			schema.NoteHosts{Set: []schema.Host{c.host}},
		} {
			m.Apply(schema.Entry{Now: 1000, Proposals: []schema.Proposal{{Ask: schema.Ask{Node: node, Seq: uint64(i + 1)}, Command: command}}})
		}
		if got := OfHost(&m.View, 1000, "w1").Holds[0].RebootFrees; got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

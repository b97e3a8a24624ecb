package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestSimulatedStatusNamesARefusedNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		n := s.leader()
		time.Sleep(5 * time.Second)
		call := func(protocol int, format uint64) api.Problem {
			n.server.Admit(nil, peerwire.Hello{Protocol: protocol, ID: "7", Name: "stale7", Agent: true, Format: format})
			return finding(t, n, "stale7")
		}
		if p := call(peerwire.Version, 1); p.Severity != api.Warning || !strings.Contains(p.Text, "too old") {
			t.Errorf("an old release: got %+v, want a warning", p)
		}
		if p := call(peerwire.Version, schema.LatestFormat); p.Text != "" {
			t.Errorf("after its upgrade: got %+v", p)
		}
		if p := call(peerwire.Version+1, schema.LatestFormat); p.Severity != api.Warning {
			t.Errorf("another protocol: got %+v, want a warning", p)
		}
		time.Sleep(time.Minute)
		if p := finding(t, n, "stale7"); p.Text != "" {
			t.Errorf("long after its last call: got %+v", p)
		}
	})
}

func TestSimulatedStatusWarnsOfAStuckHold(t *testing.T) {
	job := schema.Process{Host: "farm1", PID: 7}
	for says, commands := range map[string]func(schema.Fence) []schema.Command{
		"n1 cannot tell; if the job has ended": func(f schema.Fence) []schema.Command {
			return []schema.Command{schema.Unsure{Fence: f, Process: job, Text: "n1 cannot tell"}}
		},
		"a container may still run on farm1": func(f schema.Fence) []schema.Command {
			return []schema.Command{
				schema.NoteOutside{Owner: "ann", Fence: f, Turn: 1, Text: "container secret"},
				schema.ProcessGone{Process: job, Fences: []schema.Fence{f}},
			}
		},
	} {
		bubble(t, func(t *testing.T) {
			s := newSim(t, 1)
			defer s.close()
			n := s.leader()
			time.Sleep(5 * time.Second)
			held, err := n.Submit(t.Context(), schema.Acquire{Owner: "ann", Locks: []string{"secret"}, Process: job, Autounlock: true})
			nodetest.Must(t, err)
			for _, c := range commands(held.Fence) {
				_, err = n.Submit(t.Context(), c)
				nodetest.Must(t, err)
			}
			if p := finding(t, n, says); p.Severity != api.Notice {
				t.Errorf("without a waiter: got %+v, want a notice", p)
			}
			_, _, err = n.Acquire(t.Context(), schema.Acquire{Owner: "bob", Locks: []string{"secret"}, Block: true}, func(schema.Event) {})
			nodetest.Must(t, err)
			if p := finding(t, n, says); p.Severity != api.Warning || strings.Contains(p.Text+p.Do, "secret") {
				t.Errorf("got %+v, want a warning with %q, and without names", p, says)
			}
		})
	}
}

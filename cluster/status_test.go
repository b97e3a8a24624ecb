package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the tests of a node's status.

func TestStatusReport(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		lead := s.leader()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, _, err := lead.Acquire(ctx, schema.Acquire{Owner: "o", Locks: []string{"a"}}, func(schema.Event) {}); err != nil {
			t.Fatal(err)
		}
		for _, n := range s.nodes {
			if err := n.Ready(ctx); err != nil {
				t.Errorf("%s: %v", n.Name(), err)
			}
			r, err := n.Report(ctx, false)
			if err != nil {
				t.Fatal(err)
			}
			want := "follower"
			if n == lead {
				want = "leader"
			}
			if r.Role != want || !r.Ready || r.LeaderID != lead.self.id || r.LeaderAddr != lead.self.addr || len(r.Servers) != 3 {
				t.Errorf("%s: got %+v, want a ready %s with 3 servers", n.Name(), r, want)
			}
			if r.Counts.Holds != 1 || r.Counts.Fence != 1 || r.Term == 0 || r.Commit == 0 {
				t.Errorf("%s: got %+v with counts %+v, want 1 hold with fence 1", n.Name(), r, r.Counts)
			}
		}
		// A leader with a nearly full disk refuses new locks. Its status gives the free space
		// as the reason why it is not ready.
		full := lead
		full.server.diskWatch.Space.Set(5<<20, true)
		err := full.Ready(ctx)
		r, err2 := full.Report(ctx, false)
		if err == nil || !strings.Contains(err.Error(), "nearly full, with 5 MB free") || err2 != nil || r.Ready || r.Reason != err.Error() || !r.DiskLow || r.DiskFree != 5<<20 {
			t.Errorf("with a full disk: got %v, %+v, %v; want not ready, 5 MB free", err, r, err2)
		}
		full.server.diskWatch.Space.Set(1<<40, false)
		// Nodes join the table one by one. Wait until all replicas have applied the same
		// entries.
		digests, indices := map[string]bool{}, map[uint64]bool{}
		for range 1000 {
			clear(digests)
			clear(indices)
			for _, n := range s.nodes {
				r, err := n.Report(ctx, true)
				if err != nil {
					t.Fatal(err)
				}
				digests[r.Digest], indices[r.Index] = true, true
			}
			if len(indices) == 1 {
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
		if len(indices) != 1 || len(digests) != 1 {
			t.Errorf("the replicas differ: digests %v at entries %v", digests, indices)
		}
	})
}

func TestStatusReportWithoutAQuorum(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		lead := s.leader()
		s.net.Isolate(lead.cfg.Name + ":1")
		time.Sleep(30 * time.Second) // until connections break and the leader steps down
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		err := lead.Ready(ctx)
		if !errors.Is(err, errNoLeader) || !strings.Contains(err.Error(), "1 of 3 servers") {
			t.Errorf("Ready: got %v, want %v with 1 of 3 servers", err, errNoLeader)
		}
		r, rerr := lead.Report(ctx, false)
		if rerr != nil || r.Ready || !strings.Contains(r.Reason, "1 of 3 servers") || r.Role == "leader" {
			t.Errorf("Report: got %+v, %v; want not ready, 1 of 3 servers", r, rerr)
		}
		for _, v := range r.Servers {
			if v.Reachable != (v.ID == lead.self.id) {
				t.Errorf("got server %+v, want only %s reachable", v, lead.self.id)
			}
		}
		if m, err := lead.Members(ctx); err != nil || len(m) != 1 {
			t.Errorf("Members: got %+v, %v; want 1 member", m, err)
		}
		s.net.Heal()
	})
}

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

// besideAgent runs f when an agent has just called its cluster healthy. The first server does not lead.
func besideAgent(t *testing.T, f func(t *testing.T, a *autoscaled, agent *lanHost)) {
	testenv.Slow(t)
	inAutoscaledLAN(t, time.Minute, func(t *testing.T, a *autoscaled) {
		agent := a.start(Config{Name: "w1", Agent: true, Advertise: "198.18.0.1", Join: []string{"192.0.2.1:1754", "192.0.2.2:1754", "192.0.2.3:1754"}}, "198.18.0.1")
		a.restartAll(func(c *Config) { c.Join = agent.cfg.Join })
		a.awaitLinks(agent)
		a.within(time.Minute, "a healthy agent", func() bool { return len(warningsOf(t, agent)) == 0 })
		time.Sleep(2 * sharedReportAge)
		if a.up[0].server.router.leading.Load() != nil {
			a.up[0], a.up[1] = a.up[1], a.up[0]
		}
		if warnings := warningsOf(t, agent); len(warnings) > 0 {
			t.Fatalf("got %+v before any change", warnings)
		}
		f(t, a, agent)
	})
}

func warningsOf(t *testing.T, h *lanHost) []api.Problem {
	s, err := h.Report(t.Context(), false)
	nodetest.Must(t, err)
	return slices.DeleteFunc(s.Problems, func(p api.Problem) bool { return p.Severity == api.Notice })
}

func TestSimulatedAgentIsNotHealthyRightAfterARemoval(t *testing.T) {
	besideAgent(t, func(t *testing.T, a *autoscaled, agent *lanHost) {
		a.remove(a.up[0].Name())
		if p := finding(t, agent.Node, "only 2 of the 3 voters"); p.Severity != api.Warning {
			t.Errorf("got %+v, want a warning of too few voters", warningsOf(t, agent))
		}
	})
}

func TestSimulatedAgentGivesTheAdviceOfTheLeader(t *testing.T) {
	besideAgent(t, func(t *testing.T, a *autoscaled, agent *lanHost) {
		a.killOldest()
		time.Sleep(30 * time.Second)
		for _, text := range []string{"is not reachable", "only 2 of 3 voters"} {
			got, want := finding(t, agent.Node, text), finding(t, a.up[0].Node, text)
			if got.Do != want.Do || want.Do == "" {
				t.Errorf("%s: the agent advises %q, and a server %q", text, got.Do, want.Do)
			}
		}
	})
}

func TestSimulatedStatusWarnsOfFollowersThatCannotReachEachOther(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 5)
		defer s.close()
		leader := s.leader()
		var followers []string
		for _, p := range s.peers {
			if p.ID != leader.self.id {
				followers = append(followers, p.ID)
			}
		}
		expect := func(when, severity string) {
			time.Sleep(2 * peerwire.GreetTimeout)
			for _, n := range []*Node{leader, s.nodes[followers[2]]} {
				got := finding(t, n, "cannot reach")
				if got.Severity != severity {
					t.Errorf("%s: %s finds %+v, want the severity %q", when, n.self.id, got, severity)
				}
			}
		}
		s.net.Cut(s.addr(followers[0]), s.addr(followers[1]))
		expect("after the cut", api.Warning)
		s.net.Heal()
		expect("after the repair", "")
		s.net.Isolate(s.addr(followers[0]))
		expect("with a server that nobody reaches", "")
		s.net.Heal()
	})
}

// lockctl gives its own host's node only a short time for a status. Then it turns to others, where root has fewer rights.
func TestSimulatedStatusDoesNotWaitForASilentFollower(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		s.leader()
		time.Sleep(2 * peerwire.GreetTimeout)
		silent := s.follower()
		s.net.Isolate(s.addr(silent.self.id))
		defer s.net.Heal()
		for cut := time.Now(); time.Since(cut) < 2*peerwire.PingTimeout; time.Sleep(peerwire.PingInterval / 2) {
			for _, n := range s.nodes {
				if n == silent {
					continue
				}
				ctx, cancel := context.WithTimeout(t.Context(), seek.Stagger)
				_, err := n.Report(ctx, false)
				err = cmp.Or(err, ctx.Err())
				cancel()
				if err != nil {
					t.Fatalf("%v after the cut, the status of %s fails: %v", time.Since(cut), n.Name(), err)
				}
			}
		}
	})
}

func TestSimulatedEmptyServerShowsTheFindingsOfItsCluster(t *testing.T) {
	testenv.Slow(t)
	inAutoscaledLAN(t, 0, func(t *testing.T, a *autoscaled) {
		a.killOldest()
		cfg := a.configs[a.down[0].cfg.DataDir]
		cfg.DataDir, cfg.Join = t.TempDir(), a.up[1].cfg.Join
		empty := a.launch(cfg)
		check := func(want string) {
			t.Helper()
			time.Sleep(15 * time.Second)
			s, err := empty.Report(t.Context(), false)
			nodetest.Must(t, err)
			said, voters := fmt.Sprint(s.Problems), 0
			for _, v := range s.Servers {
				if v.Voter {
					voters++
				}
			}
			if s.Ready || voters != 3 || !strings.Contains(said, want) || strings.Contains(said, "empty") || strings.Contains(said, "does not exist") {
				t.Errorf("got %+v; want three voters, %q, and no advice to empty a server", s, want)
			}
		}
		check("the leader reports: s1 has come back without its data: run lockctl remove " + a.down[0].self.id)
		a.killOldest()
		check("1 of 3 servers with a vote")
	})
}

package cluster

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the tests of nodes without work.

// TestSimulatedIdleNodeStays has a node join a leader that has led for a while. The node sends
// no requests. It must keep its incarnation.
func TestSimulatedIdleNodeStays(t *testing.T) {
	testenv.Slow(t)
	tests := []struct {
		name string
		come func(s *sim) *Node
	}{
		{"a new agent", func(s *sim) *Node {
			s.configure = simAgent
			return s.start("agent")
		}},
		{"given up while it was cut off", func(s *sim) *Node {
			n := s.follower()
			s.net.Isolate(n.self.addr)
			time.Sleep(15 * time.Second)
			s.net.Heal()
			return n
		}},
		{"an agent that is given up while it rests", func(s *sim) *Node {
			s.configure = simAgent
			n := s.start("agent")
			time.Sleep(peerwire.RestInterval + 2*time.Second) // just after a ping, so the next one is far away
			if _, err := s.leader().router.leading.Load().Do(s.t.Context(), schema.NodeGone{Node: n.pending.Incarnation()}); err != nil {
				s.t.Fatal(err)
			}
			return n
		}},
	}
	for _, tt := range sample(tests) {
		// A node sends its incarnation every second, and every second the leader looks for nodes to
		// give up. Which of the two comes first depends on when the node joined. So let the node
		// join at several points within a second.
		for _, phase := range []time.Duration{0, 250, 500, 750} {
			t.Run(tt.name, func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					s := newSim(t, 3)
					defer s.close()
					leader := s.leader()
					time.Sleep(20*time.Second + phase*time.Millisecond)
					n := tt.come(s)
					time.Sleep(5 * time.Second)
					inc, index := n.pending.Incarnation(), leader.server.replica.AppliedIndex()
					for range 40 {
						time.Sleep(500 * time.Millisecond)
						if now := n.pending.Incarnation(); now != inc {
							t.Fatalf("got incarnation %d, then %d, want no change", inc, now)
						}
						if !leader.knows(inc) {
							t.Fatalf("incarnation %d is missing from the leader's table", inc)
						}
					}
					if now := leader.server.replica.AppliedIndex(); now != index {
						t.Errorf("got %d log entries, want none", now-index)
					}
				})
			})
		}
	}
}

// simAgent makes the node an agent.
func simAgent(cfg *Config) {
	_ = cfg.PeerListener.Close()
	cfg.Agent, cfg.PeerListener, cfg.Stores = true, nil, nil
}

// knows reports whether this server's table has an incarnation.
func (n *Node) knows(inc schema.Incarnation) (known bool) {
	n.server.replica.View(func(m *fsm.View) {
		known = slices.ContainsFunc(m.Nodes(), func(node schema.Node) bool { return node.Incarnation == inc })
	})
	return known
}

// TestAnAgentHearsOfTheLatestLeader tells an agent of two leaders over two links, as after an
// election. The leader with the higher term must win, whichever message comes first.
func TestAnAgentHearsOfTheLatestLeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		defer s.close()
		s.configure = simAgent
		s.peers = []Server{{ID: "n1", Addr: "n1:1"}, {ID: "n2", Addr: "n2:1"}}
		n := s.start("agent")
		n.role.heardLeader(peerwire.Leader{ID: "n2", Term: 7})
		n.router.setLeader(peerwire.Leader{ID: "n1", Term: 6})
		n.role.heardLeader(peerwire.Leader{ID: "n1", Term: 6})
		if got := n.router.leader(); got.ID != "n2" {
			t.Errorf("after terms 7 and 6: got leader %+v, want n2 of term 7", got)
		}
		n.role.heardLeader(peerwire.Leader{ID: "n1", Term: 8})
		if got := n.router.leader(); got.ID != "n1" {
			t.Errorf("after term 8: got leader %+v, want n1 of term 8", got)
		}
	})
}

// TestDeadNodesAreKeptForTheirWaiters cuts off two nodes for good. The cluster gives up the
// idle one after ten seconds. It keeps the one with a waiter for the whole NodeGrace.
func TestDeadNodesAreKeptForTheirWaiters(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		s.configure = func(c *Config) { c.NodeGrace = 30 * time.Second }
		s.grow(5)
		defer s.close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		leader := s.leader()
		var dead []schema.Incarnation // the first has a waiter, the second has none
		for id, n := range s.nodes {
			if n == leader || len(dead) == 2 {
				continue
			}
			simAcquire(ctx, t, leader, "holder", schema.Granted)
			if len(dead) == 0 {
				simAcquire(ctx, t, n, "waiter", schema.Queued)
			}
			s.table(ctx, leader, func(schema.Table) bool { return n.pending.Incarnation() != 0 && leader.knows(n.pending.Incarnation()) })
			dead = append(dead, n.pending.Incarnation())
			s.net.Isolate(id + ":1")
		}
		for _, c := range []struct{ at, since time.Duration }{{8 * time.Second, 0}, {15 * time.Second, 8 * time.Second}, {35 * time.Second, 15 * time.Second}} {
			time.Sleep(c.at - c.since)
			if waiting, empty := leader.knows(dead[0]), leader.knows(dead[1]); waiting != (c.at < 30*time.Second) || empty != (c.at < 10*time.Second) {
				t.Errorf("after %v, the table has the node with a waiter: %v, and the idle node: %v", c.at, waiting, empty)
			}
		}
		s.net.Heal()
	})
}

// TestIdleAgentsPingSeldom leaves an agent idle. The agent then rests (see package uplink): it pings
// less often, but stays in the cluster. It serves a new client at once. If the leader is cut
// off during the rest, a client of the agent gets its lock within 10 s.
func TestIdleAgentsPingSeldom(t *testing.T) {
	testenv.Slow(t)
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		leader := s.leader()
		s.configure = simAgent
		agent := s.start("agent")
		rests := func() bool {
			p := leader.server.peers.Of(agent.pending.Incarnation())
			return p != nil && p.Rests()
		}
		time.Sleep(5 * time.Second)
		inc := agent.pending.Incarnation()
		time.Sleep(2 * time.Minute)
		if !rests() || agent.pending.Incarnation() != inc || !leader.knows(inc) {
			t.Fatalf("the agent rests: %v, want true; got incarnation %d, then %d", rests(), inc, agent.pending.Incarnation())
		}
		began := time.Now()
		simAcquire(ctx, t, agent, "ann", schema.Granted)
		if took := time.Since(began); took > time.Second {
			t.Errorf("the first lock took %v, want at most 1 s", took)
		}
		time.Sleep(2 * time.Second)
		if rests() {
			t.Error("the agent rests although its client holds a lock")
		}
		if _, err := agent.Submit(ctx, schema.Release{Owner: "ann", Locks: []string{"x"}}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if !rests() {
			t.Error("the agent does not rest again after the release")
		}
		s.net.Isolate(leader.Name() + ":1")
		began = time.Now()
		simAcquire(ctx, t, agent, "bob", schema.Granted)
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("after the loss of the leader, a lock took %v, want at most 10 s", took)
		}
		s.net.Heal()
	})
}

// countedWrites counts the writes to a connection.
type countedWrites struct {
	net.Conn
	n *atomic.Int64
}

func (c countedWrites) Write(b []byte) (int, error) {
	c.n.Add(1)
	return c.Conn.Write(b)
}

func TestIdleLeaderIsQuietAndItsFollowersStayUpToDate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		defer s.close()
		var writes atomic.Int64
		s.configure = func(c *Config) {
			dial := c.Dial
			c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				conn, err := dial(ctx, addr)
				if err != nil {
					return nil, err
				}
				return countedWrites{conn, &writes}, nil
			}
		}
		s.grow(3)
		leader := s.leader()
		time.Sleep(10 * time.Second)
		writes.Store(0)
		time.Sleep(10 * time.Second)
		if n := writes.Load(); n > 400 { // heartbeats and pings make about 200, and Raft's repeats would add 1,300
			t.Errorf("three idle servers have sent %d requests in 10 s, want at most 400", n)
		}

		for round := range 10 {
			time.Sleep(time.Second + time.Duration(round)*53*time.Millisecond) // at different points of the lull
			submitted := make(chan error, 1)
			go func() {
				_, err := leader.Submit(t.Context(), schema.Tick{})
				submitted <- err
			}()
			time.Sleep(3 * commitTimeout)
			if len(submitted) == 0 || <-submitted != nil {
				t.Fatalf("round %d: the first command after a lull is not committed", round)
			}
			for _, n := range s.nodes {
				got, want := n.server.replica.AppliedIndex(), leader.server.replica.AppliedIndex()
				if got != want {
					t.Errorf("round %d: %s has applied entry %d, and the leader %d", round, n.Name(), got, want)
				}
			}
		}
	})
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the tests of orders for nodes that are silent or absent.

// oneWay breaks connections in one direction, which pipenet cannot do. After cut(a, b), the
// connections that a has dialed to b are broken. The connections that b has dialed to a stay.
type oneWay struct {
	mu    sync.Mutex
	lost  [][2]string // from, to
	conns map[[2]string][]net.Conn
}

func (w *oneWay) dialer(from string, dial func(context.Context, string) (net.Conn, error)) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, to string) (net.Conn, error) {
		w.mu.Lock()
		cut := slices.Contains(w.lost, [2]string{from, to})
		w.mu.Unlock()
		if cut {
			return nil, syscall.ETIMEDOUT
		}
		conn, err := dial(ctx, to)
		if err == nil {
			w.mu.Lock()
			w.conns[[2]string{from, to}] = append(w.conns[[2]string{from, to}], conn)
			w.mu.Unlock()
		}
		return conn, err
	}
}

func (w *oneWay) cut(from, to string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lost = append(w.lost, [2]string{from, to})
	for _, conn := range w.conns[[2]string{from, to}] {
		_ = conn.Close()
	}
}

func (w *oneWay) heal() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lost = nil
}

// TestOrderEndsWhenANodeGetsNoHeartbeats breaks the connections that the leader has dialed to a
// server, while all nodes are frozen. So the server gets no heartbeats, but its own connection
// to the leader stays. The server thaws by itself, and the other nodes thaw soon after.
func TestOrderEndsWhenANodeGetsNoHeartbeats(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := &oneWay{conns: make(map[[2]string][]net.Conn)}
		s := newOrderSimWith(t, 3, 1, func(cfg *Config) { cfg.Dial = w.dialer(cfg.Name+":1", cfg.Dial) })
		defer s.close()
		leader, cut := s.leader(), s.follower()
		id := s.open(leader, api.OrderRequest{Action: "freeze", All: true, TimeoutMS: -1})
		s.reach(leader, id, schema.OrderFrozen)
		time.Sleep(10 * time.Second) // connected nodes must stay frozen
		if got := s.frozen(); len(got) != 4 {
			t.Fatalf("got frozen nodes %v, want all 4", got)
		}
		w.cut(s.addr(leader.Name()), s.addr(cut.Name()))
		from := time.Now()
		s.until("the node to thaw", func() bool { return !s.execs[cut.Name()].isFrozen() })
		if leader.server.peers.Of(cut.pending.Incarnation()) == nil {
			t.Fatal("the node's own connection to the leader is lost, too, so this tests nothing")
		}
		s.until("all to thaw", func() bool { return len(s.frozen()) == 0 })
		if took := time.Since(from); took > 3*leader.cfg.OrderGrace+2*nodeCheckEvery {
			t.Errorf("all thawed after %v, want at most %v", took, 3*leader.cfg.OrderGrace+2*nodeCheckEvery)
		}
		w.heal()
		o := s.closed(leader, id, schema.OrderNodeAway, fmt.Sprintf("node %s is disconnected", cut.Name()))
		for _, p := range o.Nodes {
			if p.Node == cut.Name() && p.Cause != "quorum" {
				t.Errorf("got %+v, want cause quorum", p)
			}
		}
	})
}

// TestOrderWaitsForReconnectingNodes freezes an agent and a follower. It then kills the leader,
// which is the only server that the agent is connected to. If the agent reconnects in time, the
// order stays frozen. If it does not, the agent thaws by itself. After that the order ends, and
// the follower thaws. Both must thaw within 2*Config.OrderGrace after the election.
func TestOrderWaitsForReconnectingNodes(t *testing.T) {
	for _, reconnects := range []bool{true, false} {
		t.Run(fmt.Sprint("reconnects ", reconnects), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w := &oneWay{conns: make(map[[2]string][]net.Conn)}
				s := newOrderSimWith(t, 3, 1, func(cfg *Config) { cfg.Dial = w.dialer(cfg.Name+":1", cfg.Dial) })
				defer s.close()
				old, n, agent := s.leader(), s.follower(), s.nodes["agent1"]
				id := s.open(n, api.OrderRequest{Action: "freeze", Nodes: []string{n.Name(), "agent1"}, TimeoutMS: -1})
				s.reach(n, id, schema.OrderFrozen)
				inc := agent.pending.Incarnation()
				for _, f := range s.nodes {
					if f != old && !f.cfg.Agent {
						w.cut("agent1:1", s.addr(f.Name()))
						s.until("the link to end", func() bool { return f.server.peers.Of(inc) == nil })
					}
				}
				s.kill(old)
				s.until("another leader", func() bool { return n.router.leader().ID != "" && n.router.leader().ID != old.self.id })
				from := time.Now()
				if !reconnects {
					s.until("a node to thaw", func() bool { return len(s.frozen()) < 2 })
					if got := s.frozen(); !slices.Equal(got, []string{n.Name()}) {
						t.Errorf("after the first thaw, got frozen nodes %v, want only %s: the order must not end before the agent has thawed", got, n.Name())
					}
					s.until("the order to end", func() bool { return len(s.frozen()) == 0 })
					if took := time.Since(from); took > 2*n.cfg.OrderGrace {
						t.Errorf("all thawed after %v, want at most %v", took, 2*n.cfg.OrderGrace)
					}
					w.heal()
					s.closed(n, id, schema.OrderNodeAway, "node agent1 is disconnected")
					return
				}
				w.heal()
				time.Sleep(2 * n.cfg.OrderGrace)
				if o := s.reach(n, id, schema.OrderFrozen); len(s.frozen()) != 2 {
					t.Errorf("got frozen nodes %v, want 2; %+v", s.frozen(), o)
				}
				if _, err := n.Thaw(t.Context(), api.ThawRequest{ID: id}, "ann"); err != nil {
					t.Fatal(err)
				}
				s.closed(n, id, schema.OrderThawed, "ann")
			})
		})
	}
}

// TestOrderForAllNodesNeedsEveryNode requests an order for all nodes while a server is down.
// The order is refused while the server is disconnected. It is also refused after the table has
// dropped that server, because the server is still in the configuration of Raft.
func TestOrderForAllNodesNeedsEveryNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 1)
		defer s.close()
		down, leader, agent := s.follower(), s.leader(), s.nodes["agent1"]
		refused := func() {
			t.Helper()
			for _, n := range []*Node{leader, agent} {
				_, err := n.OpenOrder(t.Context(), freezeAll(), "root@test")
				var no adminhttp.Refusal
				if !errors.As(err, &no) || !strings.Contains(err.Error(), down.Name()) || !strings.Contains(err.Error(), "disconnected") {
					t.Errorf("%s: got error %v, want a refusal: %s is disconnected", n.Name(), err, down.Name())
				}
			}
		}
		s.kill(down)
		s.until("the server to be disconnected", func() bool { return len(leader.connectedNames()) == 3 })
		refused()
		s.until("the table to drop the server", func() (gone bool) {
			leader.server.replica.View(func(m *fsm.View) { gone = len(m.Nodes()) == 3 })
			return gone
		})
		refused()
		s.start(down.Name())
		s.joined()
		id := s.open(agent, freezeAll())
		if o := s.reach(agent, id, schema.OrderFrozen); len(o.Nodes) != 4 {
			t.Errorf("got %+v, want 4 nodes", o)
		}
		if _, err := leader.Thaw(t.Context(), api.ThawRequest{All: true}, "ann"); err != nil {
			t.Fatal(err)
		}
	})
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/pipenet"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// orderSim is a simulated cluster whose nodes have fake executors.
type orderSim struct {
	*sim
	execs map[string]*fakeExecutor // by node: the executor of its last start
	all   []*fakeExecutor          // the executors of all starts
	dead  map[string]chan struct{} // by node: closed when the node is killed; each start makes a new channel
}

func newOrderSim(t *testing.T, servers, agents int) *orderSim {
	return newOrderSimWith(t, servers, agents, func(*Config) {})
}

func newOrderSimWith(t *testing.T, servers, agents int, configure func(*Config)) *orderSim {
	s := &orderSim{
		sim:   &sim{t: t, net: pipenet.New(), nodes: make(map[string]*Node), disks: make(map[string]*raftstore.Stores)},
		execs: make(map[string]*fakeExecutor), dead: make(map[string]chan struct{}),
	}
	s.configure = func(cfg *Config) {
		dead := make(chan struct{})
		s.dead[cfg.Name] = dead
		cfg.Dial = dialUntilDead(dead, cfg.Dial)
		x := newFakeExecutor(cfg.Name)
		s.execs[cfg.Name] = x
		s.all = append(s.all, x)
		cfg.Executor = x
		if s.disks[cfg.Name] == nil {
			_ = cfg.PeerListener.Close()
			cfg.Agent, cfg.PeerListener, cfg.Stores = true, nil, nil
		}
		configure(cfg)
	}
	s.grow(servers)
	for i := range agents {
		s.start(fmt.Sprintf("agent%d", i+1))
	}
	s.joined()
	return s
}

// joined waits until the table has all running nodes as connected, and no others.
func (s *orderSim) joined() {
	s.t.Helper()
	s.until("all nodes to be connected", func() bool {
		here := make(map[schema.Incarnation]bool)
		for _, n := range s.nodes {
			here[n.pending.Incarnation()] = true
		}
		found := 0
		s.leader().server.replica.View(func(m *fsm.View) {
			for _, node := range m.Nodes() {
				switch {
				case here[node.Incarnation] && !node.Away:
					found++
				case !node.Away:
					found = -len(m.Nodes())
				}
			}
		})
		return found == len(s.nodes)
	})
	time.Sleep(2 * peerwire.PingInterval) // until every server is connected to every node
}

// until waits until cond returns true.
func (s *orderSim) until(what string, cond func() bool) {
	s.t.Helper()
	testwait.Pace{Limit: time.Minute, Every: 5 * time.Millisecond}.Until(s.t, what, cond)
}

func freezeAll() api.OrderRequest {
	return api.OrderRequest{Action: "freeze", Spec: []byte(`{"machine":true}`), All: true}
}

// open opens an order through a node.
func (s *orderSim) open(n *Node, r api.OrderRequest) uint64 {
	s.t.Helper()
	id, err := n.OpenOrder(s.t.Context(), r, "root@test")
	if err != nil {
		s.t.Fatal(err)
	}
	return id
}

// reach waits until an order is in a state.
func (s *orderSim) reach(n *Node, id uint64, state schema.OrderState) api.OrderInfo {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*time.Minute)
	defer cancel()
	o, err := n.FollowOrder(ctx, id, "")
	for err == nil && view.State(o.State) < state {
		o, err = n.FollowOrder(ctx, id, o.State)
	}
	if err != nil || o.State != state.String() {
		s.t.Fatalf("order %d: want %v, got %+v, %v", id, state, o, err)
	}
	return o
}

// closed waits until an order is closed. It checks the reason, and that no node is frozen.
func (s *orderSim) closed(n *Node, id uint64, reason schema.OrderReason, text string) api.OrderInfo {
	s.t.Helper()
	o := s.reach(n, id, schema.OrderClosed)
	if o.Reason != reason.String() || !strings.Contains(o.ReasonText, text) {
		s.t.Errorf("order %d is closed: got reason %q, %s; want %v, %q", id, o.Reason, o.ReasonText, reason, text)
	}
	for _, x := range s.all {
		if x.isFrozen() {
			s.t.Errorf("%s is still frozen", x.name)
		}
	}
	return o
}

// dialUntilDead returns a dialer that fails after the node has died. Close makes the node send
// last messages, and a dead node must not send any.
func dialUntilDead(dead <-chan struct{}, dial func(context.Context, string) (net.Conn, error)) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		select {
		case <-dead:
			if err == nil {
				_ = conn.Close()
			}
			return nil, syscall.ENETDOWN
		default:
			return conn, err
		}
	}
}

// kill ends a node as SIGKILL does, together with its guards.
func (s *orderSim) kill(n *Node) {
	s.t.Helper()
	close(s.dead[n.Name()])
	// Cut the node off first. Otherwise it could notice the end of one connection, and report
	// it over another one. A dead node cannot do that.
	s.net.Isolate(s.addr(n.Name()))
	s.net.Kill(s.addr(n.Name()))
	s.net.Heal()
	if err := n.Close(s.t.Context()); err != nil {
		s.t.Error(err)
	}
	delete(s.nodes, n.Name())
}

// follower returns a server that does not lead.
func (s *orderSim) follower() *Node {
	leader := s.leader()
	for _, n := range s.nodes {
		if n != leader && !n.cfg.Agent {
			return n
		}
	}
	return nil
}

// frozen returns the names of the frozen nodes.
func (s *orderSim) frozen() (names []string) {
	for name, x := range s.execs {
		if x.isFrozen() {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// TestOrderFreezesAll freezes three servers and an agent, four times. Each time, the request
// goes through another one of these nodes. All nodes prepare before any freezes, and all thaw.
func TestOrderFreezesAll(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 1)
		defer s.close()
		for i, via := range []string{"n1", "n2", "n3", "agent1"} {
			n := s.nodes[via]
			id := s.open(n, freezeAll())
			o := s.reach(n, id, schema.OrderFrozen)
			if len(o.Nodes) != 4 || o.By != "root@test" || o.TimeoutMS != 60_000 || o.SpreadMS > 100 {
				t.Errorf("got %+v, want 4 nodes, frozen within 100 ms of each other", o)
			}
			var ready, froze time.Time
			for name, x := range s.execs {
				f := x.freezes()[i]
				if f.prepared.After(ready) {
					ready = f.prepared
				}
				if froze.IsZero() || f.frozen.Before(froze) {
					froze = f.frozen
				}
				if f.frozen.IsZero() || !f.thawed.IsZero() || f.task.Timeout != time.Minute || string(f.task.Spec) != `{"machine":true}` {
					t.Errorf("%s: got %+v, want it frozen, with a timeout of 1 minute", name, f)
				}
			}
			if froze.Before(ready) {
				t.Errorf("a node froze %v before all were ready", ready.Sub(froze))
			}
			list, err := s.nodes["n2"].Thaw(t.Context(), api.ThawRequest{All: true}, "ann@test")
			if err != nil || len(list) != 1 || list[0].State != "closed" || list[0].ReasonText != "thawed by ann@test" {
				t.Errorf("thaw: got %+v, %v; want 1 order, thawed by ann@test", list, err)
			}
			s.closed(n, id, schema.OrderThawed, "ann@test")
		}
		open, err := s.nodes["agent1"].Orders(t.Context(), false)
		closed, err2 := s.nodes["n1"].Orders(t.Context(), true)
		if len(open) != 0 || len(closed) != 4 || err != nil || err2 != nil || closed[0].ID != 1 {
			t.Errorf("got open orders %+v, %v and all orders %+v, %v; want 0 and 4", open, err, closed, err2)
		}
	})
}

// TestOrderIsAllOrNothing has one node refuse to prepare, fail to freeze, or have no executor.
// Then no node stays frozen. The test also sends requests that cannot be carried out.
func TestOrderIsAllOrNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 1)
		defer s.close()
		x, n := s.execs["agent1"], s.nodes["n1"]
		x.prepareErr = errors.New("no process\n4711")
		s.closed(n, s.open(n, freezeAll()), schema.OrderFailed, "node agent1: no process 4711")
		for name, x := range s.execs {
			for _, f := range x.freezes() {
				if !f.frozen.IsZero() {
					t.Errorf("%s froze, although another node refused", name)
				}
			}
		}
		x.prepareErr, x.freezeErr = nil, errors.New("process 12 cannot be stopped")
		s.closed(n, s.open(n, freezeAll()), schema.OrderFailed, "node agent1: process 12 cannot be stopped")
		x.freezeErr = nil
		s.nodes["n2"].orders.Executor = nil
		s.closed(n, s.open(n, freezeAll()), schema.OrderFailed, "node n2: executors are off on n2: start lockerd there with --executors, as root; lockctl init --executors writes the files for that")
		s.nodes["n2"].orders.Executor = s.execs["n2"]

		var no adminhttp.Refusal
		for _, r := range []api.OrderRequest{
			{Action: "freeze", Nodes: []string{"n1", "n9"}},
			{Action: "freeze", Nodes: []string{"n1", "n1"}},
			{Action: "freeze"},
			{Nodes: []string{"n1"}},
			{Action: "freeze", Nodes: []string{"n1"}, Fence: 99},
			{Action: "freeze", Nodes: []string{"n1"}, Spec: []byte(strings.Repeat(" ", schema.MaxOrderSpec+1))},
			{Action: "freeze", Nodes: []string{"n1"}, TimeoutMS: 1 << 60},
		} {
			if id, err := n.OpenOrder(t.Context(), r, "root@test"); !errors.As(err, &no) {
				t.Errorf("%+.200v: got order %d, %v; want a refusal", r, id, err)
			}
		}
		if _, err := n.Thaw(t.Context(), api.ThawRequest{ID: 99}, "root@test"); !errors.As(err, &no) {
			t.Errorf("thaw of an unknown order: got %v, want a refusal", err)
		}
		if _, err := n.Thaw(t.Context(), api.ThawRequest{ID: 1, Action: "fsfreeze"}, "root@test"); !errors.As(err, &no) {
			t.Errorf("thaw with the wrong action: got %v, want a refusal", err)
		}
		id := s.open(n, api.OrderRequest{Action: "freeze", Nodes: []string{"n3"}, TimeoutMS: -1})
		if o := s.reach(n, id, schema.OrderFrozen); o.TimeoutMS != -1 || o.DeadlineMS != 0 || o.LeftMS != nil || len(s.frozen()) != 1 {
			t.Errorf("got %+v and frozen nodes %v, want no deadline and 1 node", o, s.frozen())
		}
		for _, r := range []api.ThawRequest{{Node: "n1"}, {All: true, Action: "fsfreeze"}} {
			if list, err := n.Thaw(t.Context(), r, "root@test"); err != nil || len(list) != 0 {
				t.Errorf("thaw %+v: got %+v, %v; want no orders", r, list, err)
			}
		}
		s.execs["n3"].thawFailures = 3 // the node tries again
		if list, err := n.Thaw(t.Context(), api.ThawRequest{Node: "n3", Action: "freeze"}, "root@test"); err != nil || len(list) != 1 {
			t.Errorf("thaw: got %+v, %v; want 1 order", list, err)
		}
		s.closed(n, id, schema.OrderThawed, "")
	})
}

// TestOrderEndsWhenANodeIsCutOff cuts off an agent, a follower or the leader, while all nodes
// are frozen. The node thaws by itself within the grace. Then the others thaw.
func TestOrderEndsWhenANodeIsCutOff(t *testing.T) {
	for _, role := range []string{"agent", "follower", "leader"} {
		t.Run(role, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newOrderSim(t, 3, 1)
				defer s.close()
				cut := map[string]*Node{"agent": s.nodes["agent1"], "follower": s.follower(), "leader": s.leader()}[role]
				var other *Node
				for _, n := range s.nodes {
					if n != cut && !n.cfg.Agent {
						other = n
					}
				}
				id := s.open(other, api.OrderRequest{Action: "freeze", All: true, TimeoutMS: -1})
				s.reach(other, id, schema.OrderFrozen)
				time.Sleep(4 * time.Second) // the order must not end before a node is cut off
				if got := s.frozen(); len(got) != 4 {
					t.Fatalf("got frozen nodes %v, want all 4", got)
				}
				from := time.Now()
				s.net.Isolate(s.addr(cut.Name()))
				s.until("the node to thaw", func() bool { return !s.execs[cut.Name()].isFrozen() })
				if took := time.Since(from); took > cut.cfg.OrderGrace+10*time.Millisecond {
					t.Errorf("the node thawed after %v, want at most %v", took, cut.cfg.OrderGrace)
				}
				s.until("all to thaw", func() bool { return len(s.frozen()) == 0 })
				if took := time.Since(from); took > peerwire.MaxSilence+3*time.Second {
					t.Errorf("all thawed after %v, want at most %v", took, peerwire.MaxSilence+3*time.Second)
				}
				s.net.Heal()
				o := s.reach(other, id, schema.OrderClosed)
				if o.Reason != "node away" && o.Reason != "quorum" {
					t.Errorf("got %+v, want reason node away or quorum", o)
				}
				if role != "leader" && o.ReasonText != fmt.Sprintf("node %s is disconnected", cut.Name()) {
					t.Errorf("got %+v, want the reason that %s is disconnected", o, cut.Name())
				}
				for _, p := range o.Nodes {
					if p.Node == cut.Name() && p.Cause != "quorum" && p.Cause != "gone" {
						t.Errorf("got %+v, want cause quorum or gone", p)
					}
				}
			})
		})
	}
}

// TestOrderSurvivesALeaderChange kills the leader in every phase of an order. In one more
// case, the leader hands over to another server while the nodes freeze. The order does not
// include the leader, and all nodes that it includes stay alive. So the order goes on.
func TestOrderSurvivesALeaderChange(t *testing.T) {
	testenv.Slow(t)
	for fault, phases := range map[string][]schema.OrderState{
		"crash":    {schema.OrderPreparing, schema.OrderFreezing, schema.OrderFrozen, schema.OrderThawing},
		"transfer": {schema.OrderFreezing},
	} {
		for _, phase := range phases {
			t.Run(fmt.Sprintf("%s while %v", fault, phase), func(t *testing.T) {
				for range attempts(t) {
					bubble(t, func(t *testing.T) { survivesLeader(t, fault, phase) })
					if t.Failed() {
						return
					}
				}
			})
		}
	}
}

// attempts returns how often to run tests that depend on luck: LOCKERD_SIM_ATTEMPTS times, or 3
// times by default.
func attempts(t *testing.T) int {
	v := os.Getenv("LOCKERD_SIM_ATTEMPTS")
	if v == "" {
		return 3
	}
	n, err := strconv.Atoi(v)
	if err != nil {
		t.Fatalf("LOCKERD_SIM_ATTEMPTS: %v", err)
	}
	return n
}

func survivesLeader(t *testing.T, fault string, phase schema.OrderState) {
	t.Helper()
	s := newOrderSim(t, 3, 1)
	defer s.close()
	time.Sleep(2 * peerwire.PingInterval) // until every server, and not only the leader, is connected to every node
	leader, n := s.leader(), s.follower()
	x := s.execs["agent1"]
	step := map[schema.OrderState]string{schema.OrderPreparing: "prepare", schema.OrderFreezing: "freeze", schema.OrderThawing: "thaw"}[phase]
	release := x.block(step)
	id := s.open(n, api.OrderRequest{Action: "freeze", Nodes: []string{n.Name(), "agent1"}})
	if phase == schema.OrderThawing {
		s.reach(n, id, schema.OrderFrozen)
		if _, err := n.Submit(t.Context(), schema.OrderEnd{Order: schema.OrderID(id), By: "ann", Reason: schema.OrderThawed}); err != nil {
			t.Fatal(err)
		}
	}
	s.reach(n, id, phase)
	if fault == "transfer" {
		if _, err := leader.Transfer(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
	} else {
		s.kill(leader)
	}
	release()
	s.leader()
	time.Sleep(time.Second) // until all nodes are connected to the new leader
	o, err := n.FollowOrder(t.Context(), id, "")
	for err == nil && view.State(o.State) < schema.OrderFrozen {
		o, err = n.FollowOrder(t.Context(), id, o.State)
	}
	if err != nil {
		t.Fatal(err)
	}
	if phase < schema.OrderThawing {
		if got := s.frozen(); o.State != "frozen" || len(got) != 2 {
			t.Fatalf("got frozen nodes %v, want 2; %+v", got, o)
		}
		if _, err := n.Thaw(t.Context(), api.ThawRequest{ID: id}, "ann"); err != nil {
			t.Fatal(err)
		}
	}
	s.closed(n, id, schema.OrderThawed, "ann")
}

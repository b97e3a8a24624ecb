package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the tests of how an order ends.

// TestOrderEndsWithItsRequester requests an attached order through a node that has no part in
// the order. Then that node is killed or cut off, or the client hangs up.
func TestOrderEndsWithItsRequester(t *testing.T) {
	for role, faults := range map[string][]string{
		"agent": {"killed", "cut", "hung up"}, "follower": {"killed"}, "leader": {"killed", "cut"},
	} {
		for _, fault := range faults {
			t.Run(role+" "+fault, func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					s := newOrderSim(t, 3, 2)
					defer s.close()
					by := map[string]*Node{"agent": s.nodes["agent1"], "follower": s.follower(), "leader": s.leader()}[role]
					other := s.nodes["agent2"]
					id := s.open(by, api.OrderRequest{Action: "freeze", Nodes: []string{"agent2"}, Attached: true, TimeoutMS: -1})
					s.reach(other, id, schema.OrderFrozen)
					// The requester follows its order.
					following, stop := context.WithCancel(t.Context())
					defer stop()
					go func() { _, _ = by.FollowOrder(following, id, schema.OrderFrozen.String()) }()
					time.Sleep(3 * time.Second)
					if len(s.frozen()) != 1 {
						t.Fatal("the order has ended without a reason")
					}
					from := time.Now()
					want := fmt.Sprintf("node %s, which had asked for it, is disconnected or gone", by.Name())
					switch fault {
					case "killed":
						s.kill(by)
					case "cut":
						s.net.Isolate(s.addr(by.Name()))
					default:
						by.AbandonOrder(id)
						want = "the client that had asked for it has gone"
					}
					s.until("the node to thaw", func() bool { return len(s.frozen()) == 0 })
					took := time.Since(from)
					if took > peerwire.MaxSilence+4*time.Second {
						t.Errorf("thawed after %v, want at most %v", took, peerwire.MaxSilence+4*time.Second)
					}
					if role == "leader" && fault == "cut" {
						// The order can end only after another leader is elected. By then the
						// other node has thawed by itself, because it had no leader for too
						// long. So the reason may differ.
						s.net.Heal()
						s.reach(other, id, schema.OrderClosed)
						return
					}
					s.closed(other, id, schema.OrderRequester, want)
					s.net.Heal()
				})
			})
		}
	}
}

// TestOrderEndsAtItsDeadline lets two orders reach their timeout. In the first one, the nodes
// thaw by their own timers. In the second one, those timers are stopped, and the table ends
// the order.
func TestOrderEndsAtItsDeadline(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 1)
		defer s.close()
		n := s.nodes["agent1"]
		const span = 6 * time.Second
		r := freezeAll()
		r.TimeoutMS = span.Milliseconds()
		for _, nodesHaveTimers := range []bool{true, false} {
			id := s.open(n, r)
			s.reach(n, id, schema.OrderFrozen)
			if !nodesHaveTimers {
				for _, x := range s.execs {
					x.mu.Lock()
					for _, f := range x.parts {
						f.timer.Stop()
					}
					x.mu.Unlock()
				}
			}
			o := s.closed(n, id, schema.OrderDeadline, "its deadline has passed")
			for name, x := range s.execs {
				list := x.freezes()
				f := list[len(list)-1]
				if took := f.thawed.Sub(f.frozen); took < span-100*time.Millisecond || took > span+500*time.Millisecond {
					t.Errorf("%s was frozen for %v, want %v", name, took, span)
				}
			}
			if took := time.Duration(o.EndedMS-o.FrozenMS) * time.Millisecond; took < span-time.Second || took > span+time.Second {
				t.Errorf("got %+v, want it to end %v after it was frozen", o, span)
			}
		}
		// One node never reports that it is ready.
		release := s.execs["n2"].block("prepare")
		s.closed(n, s.open(n, r), schema.OrderFailed, "not ready within 60 s: n2")
		release()
		// One node takes longer than WithinMS allows.
		release = s.execs["n2"].block("freeze")
		slow := api.OrderRequest{Action: "checkpoint", Nodes: []string{"n2"}, TimeoutMS: -1, WithinMS: 5000}
		s.closed(n, s.open(n, slow), schema.OrderFailed, "not done within 5 s: n2")
		release()
	})
}

// TestOrderEndsWithItsLock breaks the lock of an order, which ends the order. A second order
// has ReleaseLock set: its lock is released when the order is closed, and not before.
func TestOrderEndsWithItsLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 1)
		defer s.close()
		n := s.nodes["agent1"]
		acquire := func(owner string) uint64 {
			t.Helper()
			_, res, err := n.Acquire(t.Context(), schema.Acquire{Owner: owner, Locks: []string{"x"}, Block: true}, func(schema.Event) {})
			if err != nil || res.Code != schema.Granted {
				t.Fatalf("got %+v, %v; want granted", res, err)
			}
			return uint64(res.Fence)
		}
		r := freezeAll()
		r.Fence = acquire("ann")
		id := s.open(n, r)
		s.reach(n, id, schema.OrderFrozen)
		if _, err := n.Submit(t.Context(), schema.Break{Locks: []string{"x"}, By: "root"}); err != nil {
			t.Fatal(err)
		}
		s.closed(n, id, schema.OrderLock, fmt.Sprint("fence ", r.Fence))

		r.Fence, r.ReleaseLock = acquire("bob"), true
		release := s.execs["n3"].block("thaw")
		id = s.open(n, r)
		s.reach(n, id, schema.OrderFrozen)
		if _, err := n.Submit(t.Context(), schema.OrderEnd{Order: schema.OrderID(id), By: "bob", Reason: schema.OrderThawed}); err != nil {
			t.Fatal(err)
		}
		s.reach(n, id, schema.OrderThawing)
		time.Sleep(5 * time.Second)
		if res, err := n.Status(t.Context(), "bob", []string{"x"}); err != nil || res.Code != schema.Granted {
			t.Errorf("while a node is frozen: got %+v, %v; want the lock granted", res, err)
		}
		release()
		s.closed(n, id, schema.OrderThawed, "bob")
		if res, err := n.Status(t.Context(), "bob", []string{"x"}); err != nil || res.Code != schema.Done {
			t.Errorf("after the order: got %+v, %v; want the lock free", res, err)
		}
	})
}

// TestOrderEndsWhenANodeStops stops a node normally, kills it, or kills and restarts it, while
// all nodes are frozen.
func TestOrderEndsWhenANodeStops(t *testing.T) {
	for _, tc := range []struct {
		name, node string
		stop       func(s *orderSim, n *Node)
		want       schema.OrderReason
	}{
		{"server stops", "", (*orderSim).stop, schema.OrderNodeLeft},
		{"server dies", "", (*orderSim).kill, schema.OrderNodeAway},
		{"leader dies", "leader", (*orderSim).kill, schema.OrderNodeAway},
		{"agent is killed and restarted", "agent1", (*orderSim).restart, schema.OrderNodeAway},
		{"server is killed and restarted", "", (*orderSim).restart, schema.OrderNodeAway},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newOrderSim(t, 3, 1)
				defer s.close()
				n := s.nodes[tc.node]
				by := s.leader()
				switch {
				case tc.node == "leader":
					n, by = by, s.follower()
				case n == nil:
					n = s.follower()
				}
				id := s.open(by, api.OrderRequest{Action: "freeze", All: true, TimeoutMS: -1})
				s.reach(by, id, schema.OrderFrozen)
				from := time.Now()
				var stopping sync.WaitGroup
				stopping.Go(func() { tc.stop(s, n) })
				if tc.node != "leader" { // clearing a dead leader away takes as long as its lease, and delays no thaw
					stopping.Wait()
				}
				s.until("all to thaw", func() bool { return len(s.frozen()) == 0 })
				within := 500*time.Millisecond + closeStepTimeout
				if tc.node == "leader" {
					within = time.Second // the next leader knows that the server has died, and does not wait for it
				}
				if took := time.Since(from); took > within {
					t.Errorf("thawed after %v, want at most %v", took, within)
				}
				stopping.Wait()
				if tc.want == schema.OrderNodeAway && s.nodes[n.Name()] == nil {
					// Nobody has reported that the dead node has thawed.
					if o := s.reach(by, id, schema.OrderThawing); !slices.Contains(o.Nodes, api.OrderNode{Node: n.Name(), State: "unknown", Text: "3 processes"}) {
						t.Errorf("got %+v, want state unknown for %s", o, n.Name())
					}
				}
				s.closed(by, id, tc.want, n.Name())
				// The next order works with the nodes that run now.
				s.joined()
				r := freezeAll()
				r.All, r.Nodes = false, slices.Sorted(maps.Keys(s.nodes))
				id = s.open(by, r)
				if o := s.reach(by, id, schema.OrderFrozen); len(o.Nodes) != len(s.nodes) {
					t.Errorf("got %+v, want %d nodes", o, len(s.nodes))
				}
				if _, err := by.Thaw(t.Context(), api.ThawRequest{ID: id}, "ann"); err != nil {
					t.Fatal(err)
				}
			})
		})
	}
}

// stop ends a node normally.
func (s *orderSim) stop(n *Node) {
	s.t.Helper()
	if err := n.Close(context.Background()); err != nil {
		s.t.Error(err)
	}
	delete(s.nodes, n.Name())
}

// restart kills a node, and starts it again.
func (s *orderSim) restart(n *Node) {
	s.kill(n)
	s.start(n.Name())
}

// TestOrderSurvivesASnapshot cuts off a server that has no part in an order, until it needs a
// snapshot. The server learns of the order from the snapshot. Then it becomes the leader, and
// the order goes on.
func TestOrderSurvivesASnapshot(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 1)
		defer s.close()
		leader, cut := s.leader(), s.follower()
		for _, n := range s.nodes {
			if n.server == nil {
				continue
			}
			rc := n.server.raft.ReloadableConfig()
			rc.TrailingLogs = 1
			if err := n.server.raft.ReloadConfig(rc); err != nil {
				t.Fatal(err)
			}
		}
		s.net.Isolate(cut.self.addr)
		id := s.open(leader, api.OrderRequest{Action: "freeze", Nodes: []string{"agent1"}, TimeoutMS: -1})
		s.reach(leader, id, schema.OrderFrozen)
		for i := range 20 {
			if _, err := leader.Submit(t.Context(), schema.Release{Owner: fmt.Sprint(i), Locks: []string{"x"}}); err != nil {
				t.Fatal(err)
			}
		}
		if err := leader.server.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		s.net.Heal()
		// The server knows the order from the snapshot.
		s.reach(cut, id, schema.OrderFrozen)
		s.until("the transfer of leadership", func() bool {
			_, err := leader.Transfer(t.Context(), cut.Name())
			return err == nil
		})
		s.until("the server to lead", func() bool { return cut.router.leading.Load() != nil })
		time.Sleep(5 * time.Second)
		if len(s.frozen()) != 1 {
			t.Error("the order has ended without a reason")
		}
		if _, err := leader.Thaw(t.Context(), api.ThawRequest{ID: id}, "ann"); err != nil {
			t.Fatal(err)
		}
		s.closed(cut, id, schema.OrderThawed, "ann")
	})
}

// TestIdleOrdersWriteNoLogEntries counts the log entries while all nodes are frozen. After the
// thaw, no node has a part in an order any more.
func TestIdleOrdersWriteNoLogEntries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 1)
		defer s.close()
		n := s.leader()
		id := s.open(n, api.OrderRequest{Action: "freeze", All: true, TimeoutMS: -1})
		s.reach(n, id, schema.OrderFrozen)
		index := n.server.replica.AppliedIndex()
		time.Sleep(10 * time.Second)
		if now := n.server.replica.AppliedIndex(); now != index {
			t.Errorf("got %d log entries in 10 s, want none", now-index)
		}
		if _, err := n.Thaw(t.Context(), api.ThawRequest{ID: id}, "ann"); err != nil {
			t.Fatal(err)
		}
		s.until("the nodes to have no part in an order", func() bool {
			for _, n := range s.nodes {
				if !n.orders.None() {
					return false
				}
			}
			return true
		})
	})
}

// TestOrderLeaseIsRenewedWhileConnected checks the lease of a freeze. A connected node keeps
// renewing the lease. When the node is cut off, the renewals stop. If the node then hangs, the
// guard of the freeze thaws when the lease ends.
func TestOrderLeaseIsRenewedWhileConnected(t *testing.T) {
	for _, role := range []string{"agent", "leader"} {
		t.Run(role, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newOrderSim(t, 3, 1)
				defer s.close()
				n := map[string]*Node{"agent": s.nodes["agent1"], "leader": s.leader()}[role]
				x, grace := s.execs[n.Name()], n.cfg.OrderGrace
				id := s.open(s.follower(), api.OrderRequest{Action: "freeze", All: true, TimeoutMS: -1})
				s.reach(s.follower(), id, schema.OrderFrozen)
				for range 10 {
					time.Sleep(grace)
					f := x.freezes()[0]
					if since := time.Since(f.renewed); !x.isFrozen() || since > grace/2 {
						t.Fatalf("while connected: frozen %v, last renewal %v ago, cause %q", x.isFrozen(), since, f.cause)
					}
				}
				release := x.block("thaw") // the node hangs, so it cannot thaw
				from := time.Now()
				s.net.Isolate(s.addr(n.Name()))
				s.until("the guard to thaw", func() bool { return !x.isFrozen() })
				f := x.freezes()[0]
				if f.cause != "quorum" || f.renewed.After(from.Add(10*time.Millisecond)) {
					t.Errorf("got cause %q, and the last renewal %v after the cut; want quorum, and no renewal", f.cause, f.renewed.Sub(from))
				}
				if took := f.thawed.Sub(from); took <= grace || took > f.task.Lease+10*time.Millisecond {
					t.Errorf("the guard thawed after %v, want %v to %v", took, grace, f.task.Lease)
				}
				release()
				s.net.Heal()
				o := s.reach(s.nodes["agent1"], id, schema.OrderClosed)
				for _, p := range o.Nodes {
					if p.Node == n.Name() && p.Cause != "quorum" && p.Cause != "gone" {
						t.Errorf("got %+v, want cause quorum or gone", p)
					}
				}
			})
		})
	}
}

// TestOrderEndsWhenANodeThawsByItself has the executor of one node end its freeze, with
// several causes. The order must end with the reason that belongs to the cause.
func TestOrderEndsWhenANodeThawsByItself(t *testing.T) {
	for _, tc := range []struct {
		cause  string
		reason schema.OrderReason
		text   string
		want   schema.ThawCause
	}{
		{"local", schema.OrderFailed, "node agent1: it was thawed on the host itself", schema.ThawLocal},
		{"guard", schema.OrderFailed, "node agent1: what guards the freeze was lost", schema.ThawGuard},
		{"failed", schema.OrderFailed, "node agent1: what guards the freeze was lost", schema.ThawGuard},
		{"deadline", schema.OrderDeadline, "node agent1", schema.ThawDeadline},
	} {
		t.Run(tc.cause, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newOrderSim(t, 3, 1)
				defer s.close()
				n, x := s.nodes["n1"], s.execs["agent1"]
				cause := func(o api.OrderInfo) (cause string) {
					for _, p := range o.Nodes {
						if p.Node == "agent1" {
							cause = p.Cause
						}
					}
					return cause
				}
				id := s.open(n, freezeAll())
				s.reach(n, id, schema.OrderFrozen)
				x.mu.Lock()
				f := x.parts[0]
				x.mu.Unlock()
				f.undo(tc.cause)
				if o := s.closed(n, id, tc.reason, tc.text); cause(o) != tc.want.String() {
					t.Errorf("got %+v, want cause %v for agent1", o, tc.want)
				}
			})
		})
	}
}

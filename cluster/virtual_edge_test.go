package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// follower returns a node that does not lead.
func (s *sim) follower() *Node {
	leader := s.leader()
	for _, n := range s.nodes {
		if n != leader {
			return n
		}
	}
	return nil
}

// TestABadCommandOfAFollowerIsRefused submits invalid commands at a follower. The follower
// must refuse them itself. If it sent one to the leader, the leader would close the connection.
// The follower would then reconnect and send the same command again, for ever.
func TestABadCommandOfAFollowerIsRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		n := s.follower()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		long := strings.Repeat("x", schema.MaxName+1)
		for _, c := range []schema.Command{
			schema.Release{Owner: "amy", Locks: []string{long}},
			schema.Break{Locks: make([]string, schema.MaxLocks+1), By: "amy"},
			schema.ProcessGone{Process: schema.Process{Host: "h", PID: 1}, Fences: make([]schema.Fence, schema.MaxNamed+1)},
			schema.Renew{Owner: strings.Repeat("y", 100_000), Fence: 1},
		} {
			if res, err := n.Submit(ctx, c); err != nil || res.Code != schema.Refused || res.Reason == "" {
				t.Errorf("%.60v: got %+v, %v; want refused with a reason", c, res, err)
			}
		}
		if _, res, err := n.Acquire(ctx, schema.Acquire{Owner: "amy", Locks: []string{long}}, nil); err != nil || res.Code != schema.Refused {
			t.Errorf("acquire: got %+v, %v; want refused", res, err)
		}
		if _, res, err := n.Acquire(ctx, schema.Acquire{Owner: "amy", Locks: []string{"a"}}, func(schema.Event) {}); err != nil || res.Code != schema.Granted {
			t.Errorf("afterwards: got %+v, %v; want granted", res, err)
		}
	})
}

// TestLimitsAreNeverEarly takes holds with a limit or a lease, at different fractions of a
// millisecond. No hold may end before its time has passed on the client's clock.
func TestLimitsAreNeverEarly(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		n := s.leader()
		const span = 5 * time.Millisecond
		for i := range 40 {
			time.Sleep(time.Millisecond + 25*time.Microsecond)
			over := make(chan time.Time, 1)
			ask := schema.Acquire{Owner: "amy", Locks: []string{"a"}, Limit: schema.Millis(span / time.Millisecond)}
			if i%2 == 1 {
				ask.Limit, ask.Lease = 0, ask.Limit
			}
			from := time.Now()
			res := n.mustAcquire(t, ask, func(e schema.Event) { over <- time.Now() })
			if res.Code != schema.Granted {
				t.Fatalf("got %+v, want granted", res)
			}
			// Every log entry moves the time of the table.
			for len(over) == 0 {
				time.Sleep(130 * time.Microsecond)
				_, err := n.Submit(t.Context(), schema.Release{Owner: "bob", Locks: []string{"b"}})
				must(t, err)
			}
			if took := (<-over).Sub(from); took < span || took > span+2*time.Millisecond {
				t.Errorf("round %d: the hold ended after %v, want %v to %v", i, took, span, span+2*time.Millisecond)
			}
		}
	})
}

// TestCloseInEveryState closes each node twice at the same time, while calls of all kinds wait.
// Every call returns. No goroutine is left, or the bubble would not end.
func TestCloseInEveryState(t *testing.T) {
	states := []struct {
		name string
		make func(s *sim)
	}{
		{"at once", func(*sim) {}},
		{"during the first election", func(*sim) { time.Sleep(1500 * time.Millisecond) }},
		{"with a leader", func(s *sim) { s.leader() }},
		{"without a quorum", func(s *sim) {
			s.leader()
			for _, p := range s.peers {
				s.net.Isolate(p.Addr)
			}
			time.Sleep(2 * time.Second)
		}},
		{"in the election after a crash", func(s *sim) {
			s.net.Kill(s.leader().self.addr)
			time.Sleep(time.Millisecond)
		}},
	}
	for _, st := range states {
		t.Run(st.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 3)
				st.make(s)
				var calls, closing sync.WaitGroup
				returned := func(what string, err error) {
					if err == nil || errors.Is(err, clientport.ErrClosed) || errors.Is(err, errNoLeader) {
						return
					}
					t.Errorf("%s: %v", what, err)
				}
				ctx := context.Background()
				for _, n := range s.nodes {
					calls.Go(func() {
						_, _, err := n.Acquire(ctx, schema.Acquire{Owner: n.Name(), Locks: []string{"a"}, Block: true}, func(schema.Event) {})
						returned("acquire", err)
					})
					calls.Go(func() {
						_, err := n.Submit(ctx, schema.Release{Owner: n.Name(), Locks: []string{"b"}})
						returned("submit", err)
					})
					calls.Go(func() { _, err := n.Status(ctx, n.Name(), []string{"a"}); returned("status", err) })
					calls.Go(func() { _, err := n.Table(ctx, false); returned("table", err) })
				}
				time.Sleep(time.Millisecond)
				for _, n := range s.nodes {
					for range 2 {
						closing.Go(func() {
							if err := n.Close(ctx); err != nil {
								t.Errorf("close %s: %v", n.Name(), err)
							}
						})
					}
				}
				closing.Wait()
				calls.Wait()
				for _, n := range s.nodes {
					if _, err := n.Status(ctx, "amy", []string{"a"}); err == nil {
						t.Errorf("%s answers a read after Close, want an error", n.Name())
					}
					if _, err := n.Submit(ctx, schema.Tick{}); err == nil {
						t.Errorf("%s accepts a command after Close, want an error", n.Name())
					}
				}
			})
		})
	}
}

// TestStaleRequestCannotTakeTheLock sends a request to a node that is cut off. The request is
// stuck in the node, or in the network. The client gives up, and gets the lock at another node.
// When the first node is connected again, the old request must not count as a new one. If it
// did, the client would lose its lock.
func TestStaleRequestCannotTakeTheLock(t *testing.T) {
	tests := []struct {
		name string
		// before: the time from the cut to the request.
		// after: the time from the grant at the other node until the network heals.
		before, after time.Duration
	}{
		{"in the node", 7 * time.Second, 0},
		{"in the network", 10 * time.Millisecond, 3 * time.Second},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 3)
				defer s.close()
				first := s.follower()
				ctx := context.Background()
				if _, err := first.Submit(ctx, schema.Release{Owner: "x", Locks: []string{"x"}}); err != nil {
					t.Fatal(err)
				}
				s.net.Isolate(first.self.addr)
				time.Sleep(tt.before)
				amy := schema.Acquire{Owner: "amy", ID: schema.RequestID{1}, Locks: []string{"a"}, Block: true}
				short, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				if _, _, err := first.Acquire(short, amy, func(schema.Event) {}); err == nil {
					t.Fatal("a node that is cut off has answered, want an error")
				}
				var told []schema.Event
				_, res, err := s.leader().Acquire(ctx, amy, func(e schema.Event) { told = append(told, e) })
				if err != nil || res.Code != schema.Granted {
					t.Fatalf("got %+v, %v; want granted", res, err)
				}
				time.Sleep(tt.after)
				s.net.Heal()
				time.Sleep(30 * time.Second)
				synctest.Wait()
				if st, err := s.leader().Status(ctx, "amy", amy.Locks); err != nil || st.Fence != res.Fence || len(told) > 0 {
					t.Errorf("fence %d: got status %+v, %v, and events %v; want it held, and no event", res.Fence, st, err, told)
				}
			})
		})
	}
}

// TestAFullDiskTakesReleasesOnly makes all disks nearly full. Then the cluster refuses
// requests for locks, but accepts releases. When one server has space again, it becomes the
// leader.
func TestAFullDiskTakesReleasesOnly(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		leader, n := s.leader(), s.follower()
		ctx := context.Background()
		a := schema.Acquire{Owner: "amy", Locks: []string{"a"}}
		_, held, err := n.Acquire(ctx, a, func(schema.Event) {})
		if err != nil || held.Code != schema.Granted {
			t.Fatalf("got %+v, %v; want granted", held, err)
		}
		for _, node := range s.nodes {
			if node != leader && node.server != nil {
				node.server.diskWatch.Space.Set(0, true)
			}
		}
		time.Sleep(2 * peerwire.PingInterval) // until the leader knows
		leader.server.diskWatch.Space.Set(0, true)
		for _, via := range []*Node{leader, n} {
			_, res, err := via.Acquire(ctx, schema.Acquire{Owner: "bob", Locks: []string{"b"}, Block: true}, func(schema.Event) {})
			if err != nil || res.Code != schema.Refused || !strings.Contains(res.Reason, "disk") {
				t.Errorf("by %s: got %+v, %v; want refused", via.Name(), res, err)
			}
		}
		if res, err := n.Submit(ctx, schema.Release{Fence: held.Fence}); err != nil || res.Code != schema.Done {
			t.Errorf("release: got %+v, %v; want done", res, err)
		}
		if s.leader() != leader {
			t.Errorf("%s leads, though no server has more space than %s", s.leader().Name(), leader.Name())
		}
		n.server.diskWatch.Space.Set(1<<30, false)
		time.Sleep(2 * peerwire.PingInterval)
		if _, res, err := leader.Acquire(ctx, a, func(schema.Event) {}); err != nil || res.Code != schema.Granted {
			t.Errorf("with space on %s: got %+v, %v; want granted", n.Name(), res, err)
		}
		if s.leader() != n {
			t.Errorf("%s leads, want %s, which has space", s.leader().Name(), n.Name())
		}
	})
}

// TestFullDiskLeaderQueuesLockRequests makes a server the leader although its disk is full.
// Requests for locks then wait until another server leads. They are not refused.
func TestFullDiskLeaderQueuesLockRequests(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		old, full := s.leader(), s.follower()
		full.server.diskWatch.Space.Set(0, true)
		time.Sleep(2 * peerwire.PingInterval)
		if err := old.server.raft.LeadershipTransferToServer(raft.ServerID(full.self.id), raft.ServerAddress(full.self.addr)).Error(); err != nil {
			t.Fatal(err)
		}
		for full.router.leading.Load() == nil {
			time.Sleep(time.Millisecond)
		}
		ctx := context.Background()
		_, res, err := old.Acquire(ctx, schema.Acquire{Owner: "amy", Locks: []string{"a"}}, func(schema.Event) {})
		if err != nil || res.Code != schema.Granted {
			t.Errorf("got %+v, %v; want granted", res, err)
		}
		synctest.Wait() // the new leader may answer before the former one has noticed the change; no time passes
		if s.leader() == full {
			t.Errorf("%s still leads, although its disk is full", full.Name())
		}
	})
}

// TestEventStreamEndsAtASnapshot cuts off a server until it needs a snapshot. Installing the
// snapshot skips events, so the server must end its event streams rather than leave a gap in them.
func TestEventStreamEndsAtASnapshot(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		leader, cut := s.leader(), s.follower()
		for _, n := range s.nodes {
			rc := n.server.raft.ReloadableConfig()
			rc.TrailingLogs = 1
			if err := n.server.raft.ReloadConfig(rc); err != nil {
				t.Fatal(err)
			}
		}
		events, cancel := cut.Subscribe(4096)
		defer cancel()
		ctx := context.Background()
		owners := func(from, to int) {
			for i := from; i < to; i++ {
				name := fmt.Sprintf("u%d", i)
				if _, res, err := leader.Acquire(ctx, schema.Acquire{Owner: name, Locks: []string{name}}, func(schema.Event) {}); err != nil || res.Code != schema.Granted {
					t.Fatalf("got %+v, %v; want granted", res, err)
				}
			}
		}
		owners(0, 1)
		if e := <-events; e.Owner != "u0" {
			t.Errorf("got event %+v, want one of u0", e)
		}
		s.net.Isolate(cut.self.addr)
		owners(1, 50)
		if err := leader.server.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		s.net.Heal()
		next := 1
		for e := range events {
			if e.Owner != fmt.Sprintf("u%d", next) {
				t.Fatalf("got an event of %s, want u%d", e.Owner, next)
			}
			next++
		}
		if next == 50 {
			t.Error("the server got all entries and no snapshot, so this tests nothing")
		}
	})
}

// TestAnIdleNodeThatWasGivenUpJoinsAgain has the cluster give up a connected node. The node
// joins again, although no client uses it.
func TestAnIdleNodeThatWasGivenUpJoinsAgain(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		leader := s.leader()
		time.Sleep(5 * time.Second) // until all have joined
		for _, n := range s.nodes {
			old := n.pending.Incarnation()
			if _, err := leader.router.leading.Load().Do(context.Background(), schema.NodeGone{Node: old}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second)
			found := false
			leader.server.replica.View(func(m *fsm.View) {
				for _, node := range m.Nodes() {
					found = found || node.Incarnation == n.pending.Incarnation()
				}
			})
			if !found || n.pending.Incarnation() == old {
				t.Errorf("%s has not joined again after 5 s", n.Name())
			}
		}
	})
}

// TestReturningNodeLeavesMovedClientsAlone cuts off a node until the cluster gives it up.
// Meanwhile its clients move to another node. The first node reconnects, unaware that they have
// moved. It must not take back the holds and waiters of those clients.
func TestReturningNodeLeavesMovedClientsAlone(t *testing.T) {
	amy := schema.Acquire{Owner: "amy", ID: schema.RequestID{1}, Locks: []string{"a"}, Block: true}
	tests := []struct {
		name string
		held bool // another owner has the lock first, so amy waits
		move func(ctx context.Context, n *Node, fence schema.Fence, notify func(schema.Event)) (schema.Result, error)
	}{
		{"a hold, attached elsewhere", false, func(ctx context.Context, n *Node, fence schema.Fence, notify func(schema.Event)) (schema.Result, error) {
			_, res, err := n.Attach(ctx, amy.Owner, fence, notify)
			return res, err
		}},
		{"a hold, asked for elsewhere", false, func(ctx context.Context, n *Node, _ schema.Fence, notify func(schema.Event)) (schema.Result, error) {
			_, res, err := n.Acquire(ctx, amy, notify)
			return res, err
		}},
		{"a wait, asked for elsewhere", true, func(ctx context.Context, n *Node, _ schema.Fence, notify func(schema.Event)) (schema.Result, error) {
			_, res, err := n.Acquire(ctx, amy, notify)
			return res, err
		}},
	}
	for _, tt := range sample(tests) {
		for _, agent := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, agent %v", tt.name, agent), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					s := newSim(t, 3)
					defer s.close()
					ctx, first := context.Background(), s.follower()
					if agent {
						s.configure = func(cfg *Config) {
							_ = cfg.PeerListener.Close()
							cfg.Agent, cfg.PeerListener, cfg.Stores = true, nil, nil
						}
						first = s.start("agent")
					}
					if tt.held {
						if _, res, err := s.leader().Acquire(ctx, schema.Acquire{Owner: "bob", Locks: amy.Locks}, func(schema.Event) {}); err != nil || res.Code != schema.Granted {
							t.Fatalf("bob: got %+v, %v; want granted", res, err)
						}
					}
					var old, told []schema.Event
					_, res, err := first.Acquire(ctx, amy, func(e schema.Event) { old = append(old, e) })
					if err != nil {
						t.Fatal(err)
					}
					s.net.Isolate(first.cfg.Name + ":1")
					time.Sleep(15 * time.Second) // until the cluster has given up the node
					if moved, err := tt.move(ctx, s.leader(), res.Fence, func(e schema.Event) { told = append(told, e) }); err != nil || moved.Code == schema.NotHeld {
						t.Fatalf("the request at the new node: got %+v, %v", moved, err)
					}
					s.net.Heal()
					// Send a request, so that the node notices sooner that it was given up.
					for err := errNoLeader; err != nil; time.Sleep(time.Millisecond) {
						_, err = first.Submit(ctx, schema.Release{Owner: "x", Locks: []string{"x"}})
					}
					time.Sleep(30 * time.Second)
					synctest.Wait()
					if len(told) > 0 {
						t.Errorf("at the new node: got events %+v, want none", told)
					}
					if len(old) != 1 || old[0].Kind != schema.EventSuperseded {
						t.Errorf("at the old node: got events %+v, want one: superseded", old)
					}
				})
			})
		}
	}
}

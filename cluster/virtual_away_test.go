package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestSimulatedDeadWaiterBlocksNobody releases a lock after the node of the first waiter has
// died, alone or together with all other nodes. If that waiter got the lock, nobody could tell
// its client, and nothing would end the hold. So the next waiter must get the lock. If all nodes
// have died, all waiters are passed over, and the lock must be free.
func TestSimulatedDeadWaiterBlocksNobody(t *testing.T) {
	for name, tc := range map[string]struct{ all bool }{"its node dies": {}, "all nodes die": {all: true}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 3)
				defer s.close()
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				gone, leader := s.follower(), s.leader()
				simAcquire(ctx, t, leader, "ann", schema.Granted)
				simAcquire(ctx, t, gone, "bob", schema.Queued)
				simAcquire(ctx, t, leader, "cat", schema.Queued)
				for id, n := range s.nodes {
					if n == gone || tc.all {
						s.net.Kill(id + ":1")
						if err := n.Close(ctx); err != nil {
							t.Fatal(err)
						}
						delete(s.nodes, id)
					}
				}
				if tc.all {
					for _, p := range s.peers {
						s.start(p.ID)
					}
				}
				leader = s.leader()
				table := s.table(ctx, leader, func(table schema.Table) bool { return len(table.Away) > 0 })
				if !table.Away[table.Waits[0].QueueNumber] || table.Away[table.Waits[1].QueueNumber] != tc.all {
					t.Errorf("got passed-over tickets %v, want those of dead nodes", table.Away)
				}
				next := "cat"
				if tc.all {
					next = ""
				}
				res, err := leader.Submit(ctx, schema.Release{Owner: "ann", Locks: []string{"x"}})
				if err != nil || res.Code != schema.Done || res.Owner != next {
					t.Fatalf("release: got %+v, %v; want done", res, err)
				}
				if _, err := leader.Submit(ctx, schema.Release{Owner: "cat", Locks: []string{"x"}}); err != nil {
					t.Fatal(err)
				}
				simAcquire(ctx, t, leader, "dan", schema.Granted)
				// In the end, the dead waiter is removed from the queue.
				s.table(ctx, leader, func(table schema.Table) bool { return len(table.Waits) == 0 && len(table.Holds) == 1 })
			})
		})
	}
}

// TestSimulatedReconnectedWaiterIsFirst cuts off the node of the first waiter for a short time.
// Meanwhile the next waiter gets the lock. When the node is connected again, its client is
// first in the queue again.
func TestSimulatedReconnectedWaiterIsFirst(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		cut, leader := s.follower(), s.leader()
		simAcquire(ctx, t, leader, "ann", schema.Granted)
		bob := simAcquire(ctx, t, cut, "bob", schema.Queued)
		cat := simAcquire(ctx, t, leader, "cat", schema.Queued)
		simAcquire(ctx, t, leader, "dan", schema.Queued)
		s.net.Isolate(cut.Name() + ":1")
		s.table(ctx, leader, func(table schema.Table) bool { return len(table.Away) == 1 })
		release := func(owner, next string) {
			t.Helper()
			res, err := leader.Submit(ctx, schema.Release{Owner: owner, Locks: []string{"x"}})
			if err != nil || res.Owner != next {
				t.Fatalf("release by %s: got %+v, %v; want next owner %q", owner, res, err, next)
			}
		}
		release("ann", "cat")
		fence := cat.fence(ctx, t)
		s.net.Heal()
		s.table(ctx, leader, func(table schema.Table) bool { return len(table.Away) == 0 })
		release("cat", "bob")
		if f := bob.fence(ctx, t); f != fence+1 {
			t.Errorf("got fence %d, want %d", f, fence+1)
		}
	})
}

// TestSimulatedIdleClusterWritesNothing counts the log entries of an idle cluster. The leader
// writes an entry about connected nodes only when a node connects or disconnects.
func TestSimulatedIdleClusterWritesNothing(t *testing.T) {
	testenv.Slow(t)
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		for _, n := range s.nodes {
			simAcquire(ctx, t, n, n.Name(), 0)
		}
		time.Sleep(20 * time.Second)
		index := s.leader().server.replica.AppliedIndex()
		time.Sleep(time.Minute)
		if now := s.leader().server.replica.AppliedIndex(); now != index {
			t.Errorf("got %d log entries in a minute, want none", now-index)
		}
	})
}

// simAcquire requests the lock x. If the parameter want is 0, the answer may be granted or
// queued.
func simAcquire(ctx context.Context, t *testing.T, n *Node, owner string, want schema.Code) *simWaiter {
	t.Helper()
	w := &simWaiter{owner: owner, node: n, told: make(chan struct{})}
	_, res, err := n.Acquire(ctx, schema.Acquire{Owner: owner, Locks: []string{"x"}, Block: true}, w.notify)
	if err != nil || want != 0 && res.Code != want {
		t.Fatalf("%s by %s: got %+v, %v; want code %v", owner, n.Name(), res, err, want)
	}
	return w
}

// table polls the lock table until good returns true for it, and returns that table.
func (s *sim) table(ctx context.Context, n *Node, good func(schema.Table) bool) schema.Table {
	s.t.Helper()
	for {
		table, err := n.Table(ctx, false)
		if err != nil {
			s.t.Fatal(err)
		}
		if good(table) {
			return table
		}
		time.Sleep(10 * time.Millisecond)
	}
}

package cluster

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// simWaiter waits for one lock at one node, and records its events.
type simWaiter struct {
	owner string
	node  *Node

	mu     sync.Mutex
	events []schema.Event
	told   chan struct{}
}

func (w *simWaiter) notify(e schema.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events = append(w.events, e)
	if len(w.events) == 1 {
		close(w.told)
	}
}

// fence waits for the grant, and returns its fence.
func (w *simWaiter) fence(ctx context.Context, t *testing.T) schema.Fence {
	t.Helper()
	select {
	case <-w.told:
	case <-ctx.Done():
		t.Fatalf("%s by %s: no grant before the timeout", w.owner, w.node.Name())
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.events) != 1 || w.events[0].Kind != schema.EventGranted {
		t.Fatalf("%s: got events %+v, want one grant", w.owner, w.events)
	}
	return w.events[0].Fence
}

// TestSimulatedFailovers isolates the leader again and again. Each time, clients at every node
// wait for one lock. Every client gets its grant exactly once and in turn. Clients of the
// isolated node are last, because they can be told only when the node is connected again.
func TestSimulatedFailovers(t *testing.T) {
	const perNode = 2
	rounds := rounds(500)
	began := time.Now()
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		s.serveClients()
		s.grow(3)
		defer s.close()
		ctx, cancel := context.WithTimeout(context.Background(), 24*time.Hour)
		defer cancel()
		var last schema.Fence
		for round := range rounds {
			last = simRound(ctx, t, s, round, perNode, last)
		}
		s.converge()
	})
	t.Logf("%d rounds in %v", rounds, time.Since(began))
}

func simRound(ctx context.Context, t *testing.T, s *sim, round, perNode int, last schema.Fence) schema.Fence {
	old := s.leader()
	holder := s.dial(ctx, old.Name(), fmt.Sprint("holder", round))
	holder.send("LOCK\n")
	rises := func(c *lineClient, fence schema.Fence) {
		if fence <= last {
			t.Fatalf("round %d: %s got fence %d, want more than %d", round, c.owner, fence, last)
		}
		last = fence
	}
	rises(holder, holder.granted(false))
	lost := fmt.Sprintf("lost %d ", last)

	var queue []*lineClient
	for i := range perNode {
		for _, p := range s.peers {
			c := s.dial(ctx, p.ID, fmt.Sprintf("w%d.%d.%s", round, i, p.ID))
			queue = append(queue, c)
			c.queue(holder.owner, len(queue))
		}
	}

	s.net.Isolate(old.cfg.Name + ":1")
	var leader *Node
	for leader == nil {
		for _, n := range s.nodes {
			if n != old && n.router.leading.Load() != nil {
				leader = n
			}
		}
		time.Sleep(10 * time.Millisecond)
		if ctx.Err() != nil {
			t.Fatalf("round %d: no new leader", round)
		}
	}
	s.table(ctx, leader, func(table schema.Table) bool { return len(table.Away) == perNode })
	// The node of the holder is cut off. So the holder releases the lock at the new leader.
	elsewhere := s.dial(ctx, leader.Name(), holder.owner)
	cutOff := func(c *lineClient) bool { return c.node == old.Name() }
	slices.SortStableFunc(queue, func(a, b *lineClient) int { return toInt(cutOff(a)) - toInt(cutOff(b)) })
	elsewhere.release(queue[0].owner)
	healed := false
	for i, c := range queue {
		if !healed && cutOff(c) {
			s.net.Heal()
			healed = true
		}
		rises(c, c.granted(true))
		next := ""
		if i+1 < len(queue) && (healed || !cutOff(queue[i+1])) {
			next = queue[i+1].owner
		}
		c.release(next)
	}
	if got := holder.line(); !strings.HasPrefix(got, lost) {
		t.Errorf("round %d: the holder's first connection got %q, want %q", round, got, lost)
	}
	for _, c := range append(queue, holder, elsewhere) {
		c.end()
	}
	return last
}

func toInt(v bool) int {
	if v {
		return 1
	}
	return 0
}

// converge waits until all replicas are equal. It fails the test if that takes more than 10 s.
func (s *sim) converge() {
	s.t.Helper()
	digests := make(map[uint64]bool)
	for range 1000 {
		clear(digests)
		for _, n := range s.nodes {
			if n.server != nil {
				n.server.replica.View(func(m *fsm.View) { digests[m.Digest()] = true })
			}
		}
		if len(digests) == 1 {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	s.t.Errorf("the replicas still differ after 10 s: %d digests", len(digests))
}

// A voter whose log is behind notices the crash of the leader first, and loses its election. The
// other voter notices the crash after that, and must wait neither for the heartbeat timeout nor for its turn.
func TestSimulatedVoterCampaignsAfterAnotherLosesItsElection(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		old := s.leader()
		var others []*Node
		for _, n := range s.nodes {
			if n != old {
				others = append(others, n)
			}
		}
		slices.SortFunc(others, func(a, b *Node) int { return strings.Compare(a.self.id, b.self.id) })
		behind, ahead := others[0], others[1]
		time.Sleep(10 * time.Second) // until every node is connected to every other
		s.net.Cut(old.cfg.Name+":1", behind.cfg.Name+":1")
		if _, err := ahead.Submit(t.Context(), schema.Tick{}); err != nil {
			t.Fatal(err)
		}
		s.net.Isolate(old.cfg.Name + ":1") // unlike Kill, this lets the test decide when each voter notices
		died := time.Now()
		behind.server.campaign()
		for ahead.router.leader().ID != "" {
			time.Sleep(time.Millisecond)
		}
		ahead.server.serverDied(old.self.id)
		for ahead.router.leading.Load() == nil {
			time.Sleep(time.Millisecond)
		}
		if took := time.Since(died); took >= candidateGap {
			t.Errorf("%v from the crash to the next leader, want less than %v", took, candidateGap)
		}
		s.net.Heal()
		s.converge()
	})
}

// distantConn delays Raft's requests, and all answers, on a dialled connection.
type distantConn struct {
	net.Conn
	oneWay *atomic.Int64
}

func (c distantConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte("ProtocolVersion")) { // a field of each request; the greeting travels with the first one
		time.Sleep(time.Duration(c.oneWay.Load()))
	}
	return c.Conn.Write(b)
}

func (c distantConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	time.Sleep(time.Duration(c.oneWay.Load()))
	return n, err
}

// Between data centres, an election lasts beyond the next voter's turn. That voter must not depose the winner.
func TestSimulatedDistantVotersNeedOneElection(t *testing.T) {
	for _, c := range []struct{ servers, roundTripMS int }{{3, 20}, {3, 150}, {5, 250}} {
		bubble(t, func(t *testing.T) {
			s := newSim(t, 0)
			defer s.close()
			var oneWay atomic.Int64
			s.configure = func(cfg *Config) {
				dial, own := cfg.Dial, s.addr(cfg.Name)
				cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
					conn, err := dial(ctx, addr)
					if err != nil || addr == own {
						return conn, err
					}
					return distantConn{conn, &oneWay}, nil
				}
			}
			s.grow(c.servers)
			time.Sleep(10 * time.Second) // until every node is connected to every other
			old := s.leader()
			before := old.server.raft.CurrentTerm()
			s.net.Isolate(s.addr(old.Name()))
			oneWay.Store(int64(c.roundTripMS) * int64(time.Millisecond) / 2)
			for _, n := range s.nodes {
				if n != old {
					n.server.serverDied(old.self.id)
				}
			}
			time.Sleep(5 * time.Second)
			oneWay.Store(0)
			elections := s.leader().server.raft.CurrentTerm() - before
			if elections != 1 {
				t.Errorf("%+v: %d elections, want 1", c, elections)
			}
			s.net.Heal()
			s.converge()
		})
	}
}

// TestSimulatedCrashIsNoticedAtOnce kills the process of the leader, which resets its
// connections. The others elect a new leader at once, long before a heartbeat is missed. A
// client at a follower gets its lock from the new leader.
func TestSimulatedCrashIsNoticedAtOnce(t *testing.T) {
	testenv.Slow(t)
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		for round := range rounds(20) {
			old := s.leader()
			var follower *Node
			for _, n := range s.nodes {
				if n != old {
					follower = n
				}
			}
			owner := fmt.Sprintf("w%d", round)
			// Wait until every node is connected to every other.
			time.Sleep(10 * time.Second)
			died := time.Now()
			s.net.Kill(old.cfg.Name + ":1")
			_, res, err := follower.Acquire(ctx, schema.Acquire{Owner: owner, Locks: []string{"x"}}, func(schema.Event) {})
			if err != nil || res.Code != schema.Granted {
				t.Fatalf("round %d: got %+v, %v; want granted", round, res, err)
			}
			if took := time.Since(died); took > 500*time.Millisecond {
				t.Errorf("round %d: %v from the crash to the next grant, want at most 500 ms", round, took)
			}
			if _, err := follower.Submit(ctx, schema.Release{Owner: owner, Locks: []string{"x"}}); err != nil {
				t.Fatalf("round %d: release: %v", round, err)
			}
			if err := old.Close(ctx); err != nil {
				t.Fatalf("round %d: close: %v", round, err)
			}
			s.start(old.cfg.Name)
		}
		s.converge()
	})
}

// TestSimulatedBrokenConnectionIsNoCrash breaks all connections to a leader that was restarted some
// time ago. The leader's process keeps running, so there must be no election.
func TestSimulatedBrokenConnectionIsNoCrash(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		time.Sleep(10 * time.Second) // until every node is connected to every other
		n := s.follower()
		s.net.Kill(n.cfg.Name + ":1")
		if err := n.Close(ctx); err != nil {
			t.Fatal(err)
		}
		n = s.start(n.cfg.Name)
		time.Sleep(10 * time.Second)
		if _, err := s.leader().Transfer(ctx, n.Name()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		term := n.server.raft.CurrentTerm()
		for _, p := range n.server.peers.List() {
			_ = p.Conn.Close()
		}
		time.Sleep(10 * time.Second)
		if now := s.leader(); now != n || n.server.raft.CurrentTerm() != term {
			t.Errorf("%s leads in term %d, want %s in term %d", now.Name(), now.server.raft.CurrentTerm(), n.Name(), term)
		}
	})
}

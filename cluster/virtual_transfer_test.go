package cluster

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// transfer asks a node to make a server the leader, and checks the answer. The parameter "to" is
// the server's id, or "" for any server but the present leader.
func (c *chaos) transfer(n *Node, to string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	leader, err := n.Transfer(ctx, to)
	switch {
	case err == nil && to != "" && leader != to:
		c.check.fail("%s was asked to make %s the leader, and answers that %s leads", n.Name(), to, leader)
	case err == nil:
		c.check.tally("transfers done")
	}
}

// TestSimulatedTransfers moves the leadership all the time. Its requests go to every node, and
// sometimes to several nodes at once. The requests name each server in turn as the new leader.
// Meanwhile clients lock and release, and a checker looks for answers and events that a
// correct lock service would never send.
func TestSimulatedTransfers(t *testing.T) {
	testenv.Slow(t)
	rounds := 60
	if testenv.Race {
		rounds = 12 // the race detector is slow in a bubble
	}
	bubble(t, func(t *testing.T) {
		c := newChaos(t, 1, 3, 1)
		defer c.close()
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
		defer cancel()
		c.leader()
		stop := c.runClients(ctx, 8)
		time.Sleep(5 * time.Second) // until all nodes are connected
		for round := 0; round < rounds && !c.stopping(); round++ {
			to := c.peers[round%3].ID
			var moving sync.WaitGroup
			for _, p := range c.peers[:1+round%3] {
				moving.Go(func() { c.transfer(c.nodes[p.ID], p.ID) })
			}
			moving.Wait()
			// Wait until heartbeats of earlier terms are no longer in flight. If such a heartbeat
			// is refused when its sender leads again, Raft makes the sender step down (the case
			// verifyCh in Raft.leaderLoop).
			synctest.Wait()
			c.leader()
			// All servers are fine, so this must succeed.
			began := time.Now()
			if leader, err := c.pick(c.rng).Transfer(ctx, to); err != nil || leader != to {
				t.Errorf("round %d: transfer to %s: got leader %s, %v", round, to, leader, err)
				break
			}
			if took := time.Since(began); took > 2*time.Second {
				t.Errorf("round %d: the transfer took %v, want at most 2 s", round, took)
			}
			// The new leader must lead by now.
			if c.nodes[to].router.leading.Load() == nil {
				t.Errorf("round %d: the answer was that %s leads, but it does not", round, to)
			}
			// An earlier request, whose caller has given up, may still move the leadership. So
			// the server that has just handed over may lead again, but in a new term.
			term := c.nodes[to].server.raft.CurrentTerm()
			if leader, err := c.pick(c.rng).Transfer(ctx, ""); err != nil || leader == to && c.nodes[to].server.raft.CurrentTerm() == term {
				t.Errorf("round %d: transfer away from %s: got leader %s, %v", round, to, leader, err)
				break
			}
		}
		stop()
		if !t.Failed() {
			c.settle()
		}
		t.Logf("%v", c.check.count)
	})
}

// TestSimulatedTransferRefusesUnfitServers asks for leaders that cannot lead: an unknown
// server, one with a full disk, and one that is cut off.
func TestSimulatedTransferRefusesUnfitServers(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		old := s.leader()
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
		defer cancel()
		time.Sleep(5 * time.Second)
		var others []*Node
		for _, n := range s.nodes {
			if n != old {
				others = append(others, n)
			}
		}
		refused := func(to, why string) {
			t.Helper()
			for _, n := range s.nodes {
				var no adminhttp.Refusal
				if leader, err := n.Transfer(ctx, to); !errors.As(err, &no) {
					t.Errorf("%s was asked for leader %q (%s): got %q, %v; want a refusal", n.Name(), to, why, leader, err)
				}
			}
			if s.leader() != old {
				t.Fatalf("%s leads, want %s as before", s.leader().Name(), old.Name())
			}
		}
		refused("n9", "unknown server")
		others[0].server.diskWatch.Space.Set(0, true)
		refused(others[0].Name(), "full disk")
		others[1].server.diskWatch.Space.Set(0, true)
		refused("", "all other disks are full")
		if leader, err := others[0].Transfer(ctx, old.Name()); err != nil || leader != old.Name() {
			t.Errorf("to the present leader: got %q, %v; want %s", leader, err, old.Name())
		}
		others[1].server.diskWatch.Space.Set(1<<30, false)
		leader, err := others[0].Transfer(ctx, "")
		if err != nil || leader != others[1].Name() {
			t.Errorf("to the only server with disk space: got %q, %v; want %s", leader, err, others[1].Name())
		}
		others[0].server.diskWatch.Space.Set(1<<30, false)

		// Cut off a server. The leader does not know yet that this server is cut off.
		old = s.leader()
		for _, n := range s.nodes {
			if n != old {
				s.net.Isolate(n.Name() + ":1")
				began := time.Now()
				var no adminhttp.Refusal
				if _, err := old.Transfer(ctx, n.Name()); !errors.As(err, &no) || time.Since(began) > 2*time.Second {
					t.Errorf("to %s, which is cut off: got %v after %v, want a refusal within 2 s", n.Name(), err, time.Since(began))
				}
				s.net.Heal()
				break
			}
		}
	})
}

// TestSimulatedTransferOutlastsItsRequest ends the request while Raft still works on the transfer.
// The answer must not say that the old leader stays.
func TestSimulatedTransferOutlastsItsRequest(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		old := s.leader()
		time.Sleep(5 * time.Second) // until all nodes are connected
		list := old.router.leading.Load().namedServers()
		target := list[slices.IndexFunc(list, func(s namedServer) bool { return string(s.ID) != old.self.id })]
		s.net.Isolate(string(target.Address))
		defer s.net.Heal()
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, failed := old.router.leading.Load().handOverTo(ctx, target); failed == nil || !strings.Contains(failed.Failed, "may still take over") {
			t.Errorf("got %+v, want a failure that leaves the outcome open", failed)
		}
	})
}

func TestServerIsFoundByIDNameOrAddress(t *testing.T) {
	list := []namedServer{
		{Server: raft.Server{ID: "a1", Address: "h1:1"}, Name: "n1", Member: true},
		{Server: raft.Server{ID: "a2", Address: "h2:1"}, Name: "n2", Member: true, Up: true},
		{Server: raft.Server{ID: "a3", Address: "h2:1"}, Name: "n2"},
		{Server: raft.Server{ID: "a4", Address: "h4:1"}, Member: true},
		{Server: raft.Server{ID: "a5", Address: "h5:1"}, Name: "a4", Member: true},
	}
	for _, c := range []struct{ what, want string }{
		{"n1", "a1"},
		{"a1", "a1"},
		{"h1:1", "a1"},
		{"a3", "a3"},
		{"a4", "a4"}, // an id takes precedence over a name
		{"n2", "2 servers are called n2: give the id instead, a2 (connected) or a3 (disconnected, not in the cluster yet)"},
		{"h2:1", "2 servers are called h2:1: give the id instead, a2 (connected) or a3 (disconnected, not in the cluster yet)"},
		{"n9", "no server is called n9: lockctl status lists the servers"},
		{"", "no server is called : lockctl status lists the servers"},
	} {
		got, err := findServer(list, c.what)
		text := string(got.ID)
		if err != nil {
			text = err.Error()
		}
		if text != c.want {
			t.Errorf("%q: got %s, want %s", c.what, text, c.want)
		}
	}
}

func TestTransferPicksTheLongestLog(t *testing.T) {
	server := func(id string, s raft.ServerSuffrage) namedServer {
		return namedServer{Server: raft.Server{ID: raft.ServerID(id), Suffrage: s}, Member: true}
	}
	list := []namedServer{server("n1", raft.Voter), server("n2", raft.Voter), server("n3", raft.Voter), server("n4", raft.Nonvoter)}
	all := map[raft.ServerID]logState{"n1": {Last: 9}, "n2": {Last: 7}, "n3": {Last: 8}, "n4": {Last: 9}}
	with := func(id raft.ServerID, h logState) map[raft.ServerID]logState {
		got := map[raft.ServerID]logState{id: h}
		for k, v := range all {
			if k != id {
				got[k] = v
			}
		}
		return got
	}
	for _, c := range []struct {
		name, to string
		got      map[raft.ServerID]logState
		want     string
	}{
		{"longest log", "", all, "n3"},
		{"equal logs: the lower id", "", with("n2", logState{Last: 8}), "n2"},
		{"full disk: the next one", "", with("n3", logState{Last: 8, LowDisk: true}), "n2"},
		{"no other server is connected", "", map[raft.ServerID]logState{"n1": {}, "n4": {}}, ""},
		{"a named server", "n2", all, "n2"},
		{"no vote", "n4", all, ""},
		{"not connected", "n3", map[raft.ServerID]logState{"n1": {}}, ""},
		{"full disk", "n3", with("n3", logState{LowDisk: true}), ""},
	} {
		var target namedServer
		if c.to != "" {
			target, _ = findServer(list, c.to)
		}
		got, err := chooseLeader(list, "n1", target, c.got)
		if c.want == "" && err == nil || c.want != "" && (err != nil || string(got.ID) != c.want) {
			t.Errorf("%s: got %s, %v; want %q", c.name, got.ID, err, c.want)
		}
	}
}

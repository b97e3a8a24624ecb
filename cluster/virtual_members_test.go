package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/votes"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// This file has the tests of adding and removing servers.

// nearby stands in for gossip, and sorts the servers by name like gossip. It lists every server
// that the cluster ever had, also removed ones: gossip does not know that they were removed, and
// they may still run.
func (c *chaos) nearby() []gossip.Member {
	c.mu.Lock()
	defer c.mu.Unlock()
	var list []gossip.Member
	for _, s := range c.peers {
		list = append(list, gossip.Member{ID: s.ID, Name: s.ID, Addr: s.Addr})
	}
	for _, id := range slices.Sorted(maps.Keys(c.joined)) {
		list = append(list, gossip.Member{ID: id, Name: id, Addr: c.addr(id)})
	}
	slices.SortFunc(list, func(a, b gossip.Member) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// join starts a new server.
func (c *chaos) join(id string) {
	c.announce(id)
	c.disks[id] = newSimStores(id)
	c.boot(id)
}

// announce adds a server to the list that stands in for gossip.
func (c *chaos) announce(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.joined[id] = true
}

// vote reports whether a server has a vote, and whether it is in Raft's configuration. It asks
// the leader.
func (c *chaos) vote(id string) (vote, member bool) {
	for _, s := range c.leader().server.raftServers() {
		if string(s.ID) == id {
			return s.Suffrage == raft.Voter, true
		}
	}
	return false, false
}

// await waits until cond returns true.
func (c *chaos) await(what string, cond func() bool) {
	c.t.Helper()
	testwait.Pace{Limit: time.Minute, Every: 10 * time.Millisecond}.Until(c.t, what, cond)
}

func hasEnded(n *Node) bool {
	select {
	case <-n.Done():
		return true
	default:
		return false
	}
}

// runClients has clients lock and release until stop is called.
func (c *chaos) runClients(ctx context.Context, clients int) (stop func()) {
	var running, cleaning sync.WaitGroup
	done := make(chan struct{})
	cleaning.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(time.Second):
				c.cleanUp(ctx)
			}
		}
	})
	for i := range clients {
		cl := &simClient{chaos: c, rng: rand.New(rand.NewPCG(c.seed, uint64(i)+1)), name: fmt.Sprintf("c%d", i)}
		running.Go(func() { cl.run(ctx) })
	}
	return func() {
		close(c.over)
		running.Wait()
		close(done)
		cleaning.Wait()
	}
}

// TestSimulatedServersAreReplaced replaces one server after another: the leader, a follower or
// a dead one. Meanwhile clients lock and release, and a checker looks for answers and events
// that a correct lock service would never send. In some rounds all nodes crash, so that they
// must read from disk which servers were removed.
func TestSimulatedServersAreReplaced(t *testing.T) {
	testenv.Slow(t)
	bubble(t, func(t *testing.T) {
		c := newChaos(t, 1, 3, 1)
		defer c.close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		c.leader()
		stop := c.runClients(ctx, 6)
		time.Sleep(5 * time.Second)
		for round := 0; round < 9 && !c.stopping() && !t.Failed(); round++ {
			c.replace(ctx, round)
		}
		stop()
		if !t.Failed() {
			c.settle()
		}
		t.Logf("%v", c.check.count)
	})
}

// replace removes a server, and has a new one join.
func (c *chaos) replace(ctx context.Context, round int) {
	lead := c.leader().self.id
	victim := lead
	var others []string
	for id, n := range c.nodes {
		if n.server != nil && id != lead {
			others = append(others, id)
		}
	}
	slices.Sort(others)
	if round%3 > 0 {
		victim = others[c.rng.IntN(len(others))]
	}
	n := c.nodes[victim]
	dead := round%3 == 2
	if dead {
		c.kill(victim)
	}
	by := c.pick(c.rng).Node
	if round == 3 {
		by = n // send the request to the victim itself, which is the leader
	}
	got, err := by.Remove(ctx, victim, false)
	if err != nil || got.ID != victim {
		c.t.Errorf("round %d: remove %s (leader %s) by %s: got %+v, %v", round, victim, lead, by.Name(), got, err)
		return
	}
	if !dead {
		c.await(victim+" to end", func() bool { return hasEnded(n) })
		if !errors.Is(n.Err(), ErrRemoved) {
			c.t.Errorf("round %d: %s ended with %v, want %v", round, victim, n.Err(), ErrRemoved)
		}
		c.kill(victim)
	}
	if again, err := c.pick(c.rng).Remove(ctx, victim, false); err != nil || again.ID != victim {
		c.t.Errorf("round %d: remove %s a second time: got %+v, %v", round, victim, again, err)
	}
	disk := c.disks[victim]
	delete(c.disks, victim)
	if round%4 == 1 {
		for _, n := range c.nodes {
			if n.server != nil {
				_ = n.server.raft.Snapshot().Error()
			}
		}
		c.kill(c.ids()...)
		for _, id := range c.ids() {
			c.boot(id)
		}
	}
	// The dead server was removed, and does not know it. It starts again with its data, and
	// must end.
	if dead {
		c.disks[victim] = disk
		c.boot(victim)
		c.await(victim+" to end", func() bool { return hasEnded(c.nodes[victim]) })
		c.kill(victim)
		delete(c.disks, victim)
	}
	id := fmt.Sprintf("n%d", 4+round)
	c.join(id)
	c.await(id+" to get its vote", func() bool { vote, _ := c.vote(id); return vote })
	if _, member := c.vote(victim); member {
		c.t.Errorf("round %d: the removed server %s is a member again", round, victim)
	}
	if len(c.leader().server.raftServers()) != 3 {
		c.t.Errorf("round %d: got servers %v, want 3", round, c.leader().server.raftServers())
	}
	c.check.tally("servers replaced")
}

// TestSimulatedRemovalIsCompleted kills the leader between the steps of a removal. The next
// leader does the remaining steps.
func TestSimulatedRemovalIsCompleted(t *testing.T) {
	for _, steps := range []int{1, 2} {
		bubble(t, func(t *testing.T) {
			c := newChaos(t, 1, 4, 0)
			defer c.close()
			ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
			defer cancel()
			lead := c.leader()
			time.Sleep(5 * time.Second)
			victim := "n4"
			if lead.self.id == victim {
				victim = "n1"
			}
			c.announce(victim) // the server is still in the list of live servers, so a new leader that ignored the removal would add it again
			done, err := lead.server.serialize(ctx)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := lead.Submit(ctx, schema.RemoveServer{ID: victim, Name: victim, Addr: c.addr(victim)}); err != nil {
				t.Fatal(err)
			}
			if steps > 1 {
				if err := lead.server.raft.RemoveServer(raft.ServerID(victim), 0, 0).Error(); err != nil {
					t.Fatal(err)
				}
			}
			c.kill(lead.self.id)
			done()
			n := c.nodes[victim]
			c.await(victim+" to end", func() bool { return hasEnded(n) })
			if _, member := c.vote(victim); member || !c.leader().server.removed().IsComplete(victim) {
				t.Errorf("after %d steps: %s is a member: %v, want false; removed servers: %+v", steps, victim, member, c.leader().server.removed())
			}
			c.boot(lead.self.id)
			c.await("three voters", func() bool { return len(c.leader().server.raftServers()) == 3 })
		})
	}
}

// TestSimulatedWipedServer starts a server again at its old address, but without its data. It
// counts as a new server, and joins only after the old one was removed.
func TestSimulatedWipedServer(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newChaos(t, 1, 3, 0)
		defer c.close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		lead := c.leader()
		time.Sleep(5 * time.Second)
		old := "n3"
		if lead.self.id == old {
			old = "n2"
		}
		c.kill(old)
		delete(c.disks, old)
		wiped := old + "b"
		c.at = map[string]string{wiped: c.addr(old)}
		c.join(wiped)
		time.Sleep(time.Minute)
		if _, member := c.vote(wiped); member {
			t.Error("the wiped server is a member before the old one was removed")
		}
		if last := c.nodes[wiped].server.raft.LastIndex(); last != 0 {
			t.Errorf("the wiped server got %d log entries that were for %s, want none", last, old)
		}
		for _, n := range c.nodes {
			if note := n.server.notes()[wiped]; n.self.id != wiped && !strings.Contains(note, "lockctl remove "+old+" to let it join again") {
				t.Errorf("%s: got note %q about %s, want advice to remove %s", n.self.id, note, wiped, old)
			}
		}
		// Two of three servers run. If one of them were removed, there would be no majority.
		for _, n := range c.nodes {
			if n != lead && n.self.id != wiped {
				var no adminhttp.Refusal
				if _, err := lead.Remove(ctx, n.self.id, false); !errors.As(err, &no) || !strings.Contains(err.Error(), "--force") {
					t.Errorf("remove %s: got %v, want a refusal that names --force", n.self.id, err)
				}
			}
		}
		var no adminhttp.Refusal
		if _, err := lead.Remove(ctx, c.addr(old), false); !errors.As(err, &no) || !strings.Contains(err.Error(), old+" (disconnected) or "+wiped+" (connected, not in the cluster yet)") {
			t.Errorf("remove by the address of two servers: got %v, want a refusal that names both", err)
		}
		if _, err := lead.Remove(ctx, old, false); err != nil {
			t.Fatal(err)
		}
		c.await(wiped+" to get its vote", func() bool { vote, _ := c.vote(wiped); return vote })
		c.converge()
	})
}

// TestNewServerAtTheOldAddressOfAMovedServer moves a server to another address, while a new
// server already uses the old one. Raft refuses the new server until the leader has recorded the
// move. The new server comes first in the list of live servers, so the leader tries to add it
// first, and fails. The leader must still go on through the list, and record the move.
func TestNewServerAtTheOldAddressOfAMovedServer(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newChaos(t, 1, 3, 0)
		defer c.close()
		lead := c.leader()
		time.Sleep(5 * time.Second)
		moved := "n3"
		if lead.self.id == moved {
			moved = "n2"
		}
		c.kill(moved)
		const added, newAddr = "n0", "new:1"
		c.at = map[string]string{added: c.addr(moved), moved: newAddr}
		c.join(added)
		time.Sleep(3 * time.Second) // until the new server is connected
		c.mu.Lock()
		c.peers = slices.Clone(c.peers)
		for i := range c.peers {
			if c.peers[i].ID == moved {
				c.peers[i].Addr = newAddr
			}
		}
		c.mu.Unlock()
		c.boot(moved)
		c.await(added+" to get its vote", func() bool { vote, _ := c.vote(added); return vote })
		for _, s := range c.leader().server.raftServers() {
			if string(s.Address) != c.addr(string(s.ID)) {
				t.Errorf("%s has the address %s in the configuration, want %s", s.ID, s.Address, c.addr(string(s.ID)))
			}
		}
		c.converge()
	})
}

// TestSimulatedPromotionWaitsForTheLog adds a server whose first write is slow. It gets its
// vote only when it has the log.
func TestSimulatedPromotionWaitsForTheLog(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newChaos(t, 1, 3, 0)
		defer c.close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		lead := c.leader()
		time.Sleep(5 * time.Second)
		for i := range 50 {
			owner := fmt.Sprint("o", i)
			if _, err := lead.Submit(ctx, schema.Acquire{Owner: owner, Locks: []string{owner}}); err != nil {
				t.Fatal(err)
			}
		}
		c.announce("n9")
		c.disks["n9"] = newSimStores("n9")
		c.disks["n9"].Log = &slowLog{LogStore: c.disks["n9"].Log, delay: votes.Steady + 4*time.Second}
		c.boot("n9")
		c.await("n9 to be a member", func() bool { _, member := c.vote("n9"); return member })
		time.Sleep(votes.Steady + 2*time.Second)
		if vote, _ := c.vote("n9"); vote {
			t.Errorf("n9 has a vote, but only %d of %d entries", c.nodes["n9"].server.raft.AppliedIndex(), lead.server.raft.CommitIndex())
		}
		c.await("n9 to get its vote", func() bool { vote, _ := c.vote("n9"); return vote })
	})
}

// slowLog delays the first write.
type slowLog struct {
	raft.LogStore
	delay time.Duration
}

func (s *slowLog) StoreLogs(logs []*raft.Log) error {
	time.Sleep(s.delay)
	s.delay = 0
	return s.LogStore.StoreLogs(logs)
}

func TestRemovalMustKeepAQuorum(t *testing.T) {
	servers := func(votes string) (list []namedServer) {
		for i, v := range votes {
			s := raft.Server{ID: raft.ServerID(fmt.Sprint("n", i+1))}
			if v != 'v' {
				s.Suffrage = raft.Nonvoter
			}
			list = append(list, namedServer{Server: s, Member: true})
		}
		return list
	}
	for _, c := range []struct {
		votes, connected string // one character per server; votes has v for a voter, connected has y for yes, and - means no
		remove           int
		force, ok        bool
	}{
		{"v", "y", 1, false, false},
		{"v", "y", 1, true, false}, // the last voter is never removed
		{"v-", "yy", 1, true, false},
		{"v-", "yy", 2, false, true},
		{"v-", "y-", 2, false, true},
		{"vv", "yy", 2, false, true},
		{"vvv", "yyy", 3, false, true},
		{"vvv", "yy-", 3, false, true},
		{"vvv", "yy-", 2, false, false},
		{"vvv", "yy-", 2, true, true},
		{"vvvv", "yyy-", 4, false, true},
		{"vvvv", "yyy-", 3, false, true},
		{"vvvvv", "yyy--", 5, false, true},
		{"vvvvv", "yyy--", 1, false, false},
		{"vvvvv-", "yyy--y", 1, false, false}, // a server without a vote does not count for the quorum
	} {
		list := servers(c.votes)
		got := make(map[raft.ServerID]logState)
		for i, s := range list {
			if c.connected[i] == 'y' {
				got[s.ID] = logState{}
			}
		}
		var no adminhttp.Refusal
		if err := checkRemovable(list, list[c.remove-1], got, c.force); (err == nil) != c.ok || err != nil && !errors.As(err, &no) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestServersWithATakenAddressAreFound(t *testing.T) {
	servers := []raft.Server{{ID: "a", Address: "h1:1"}, {ID: "b", Address: "h2:1"}, {ID: "c", Address: "h3:1"}}
	for _, c := range []struct {
		name string
		near []gossip.Member
		want string
	}{
		{"no address is taken", []gossip.Member{{ID: "a", Addr: "h1:1"}, {ID: "b", Addr: "h2:1"}}, "map[]"},
		{"a new server", []gossip.Member{{ID: "d", Addr: "h4:1"}}, "map[]"},
		{"wiped", []gossip.Member{{ID: "a", Addr: "h1:1"}, {ID: "d", Addr: "h2:1"}}, "map[d:b]"},
		{"wiped, and gossip still lists the old server", []gossip.Member{{ID: "b", Addr: "h2:1"}, {ID: "d", Addr: "h2:1"}}, "map[d:b]"},
		{"the old server has moved to another address", []gossip.Member{{ID: "b", Addr: "h5:1"}, {ID: "d", Addr: "h2:1"}}, "map[]"},
		{"a known server has moved to a taken address", []gossip.Member{{ID: "b", Addr: "h3:1"}}, "map[]"},
	} {
		if got := fmt.Sprint(blockedServers(servers, c.near)); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// TestRemoveByNameAfterARestart stops all three servers, and starts two of them again. The
// third one can still be removed by its name.
func TestRemoveByNameAfterARestart(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 3)
	f.leader()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	down := f.nodes[2]
	for _, n := range f.nodes {
		for names := map[string]string(nil); len(names) < 3; time.Sleep(5 * time.Millisecond) {
			var err error
			names, err = datadir.LoadNames(n.cfg.DataDir)
			must(t, err)
			must(t, ctx.Err())
		}
	}
	for _, n := range f.nodes {
		must(t, n.Close(ctx))
	}
	f.start(0)
	f.start(1)
	f.leaderOf(f.nodes[:2])
	gone, err := f.nodes[0].Remove(ctx, "n3", true)
	if err != nil || gone.ID != down.self.id || gone.Name != "n3" {
		t.Errorf("removed %+v, %v; want %s", gone, err, down.self.id)
	}
}

package cluster

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the tests of gossip.

// listed counts the members whose name has a prefix, as lockctl members would show them.
func (h *lanHost) listed(prefix string) (connected, silent int) {
	list, err := h.Members(context.Background())
	nodetest.Must(h.lan.t, err)
	for _, m := range list {
		switch {
		case !strings.HasPrefix(m.Name, prefix):
		case m.Unreachable:
			silent++
		default:
			connected++
		}
	}
	return connected, silent
}

func TestSimulatedShortLivedAgentsLeaveNothing(t *testing.T) {
	testenv.Slow(t)
	inLAN(t, 2, func(t *testing.T, l *lan) {
		l.agent("stays")
		lasting := slices.Clone(l.all)
		want := func(prefix string, connected, silent int) {
			t.Helper()
			for _, h := range lasting {
				if c, s := h.listed(prefix); c != connected || s != silent {
					t.Fatalf("%s lists %d connected and %d silent of %s*, want %d and %d", h.Name(), c, s, prefix, connected, silent)
				}
			}
		}
		killed := rounds(100)
		for i := range killed {
			h := l.agent(fmt.Sprint("killed", i))
			_, err := h.Submit(t.Context(), schema.Release{Owner: "o", Locks: []string{"a"}})
			nodetest.Must(t, err)
			for _, link := range h.router.allLinks() {
				link.Introduce() // the follower learns the incarnation from a ping
			}
			time.Sleep(10 * time.Millisecond)
			h.kill()
		}
		lastKill := time.Now()
		for i := range 10 {
			h := l.agent(fmt.Sprint("stopped", i))
			time.Sleep(10 * time.Millisecond)
			want("stopped", 1, 0)
			nodetest.Must(t, h.Close(t.Context()))
			want("stopped", 0, 0)
		}
		time.Sleep(30*time.Second - time.Since(lastKill))
		want("killed", 0, killed)

		again := l.agent("killed0")
		time.Sleep(time.Second)
		want("killed0", 1, 0)
		nodetest.Must(t, again.Close(t.Context()))
		want("killed0", 0, 0)

		l.within(2*time.Minute, "gossip drops the dead agents", func() bool {
			return !slices.ContainsFunc(lasting, func(h *lanHost) bool { return len(h.roster.all()) != len(lasting) })
		})
		t.Logf("gossip was clean %v after the last of %d kills", time.Since(lastKill), killed)
		want("killed", 0, killed-1)
		time.Sleep(6*time.Minute - time.Since(lastKill)) // a server remembers a departure for five
		want("", len(lasting), 0)
		for _, h := range lasting[:2] {
			ps := h.server.peers
			sizes := []int{len(ps.List()), len(ps.Links()), len(ps.CorrectAgents(nil))}
			h.server.replica.View(func(m *fsm.View) { sizes = append(sizes, len(m.Nodes())) })
			if slices.Max(sizes) > len(lasting) {
				t.Errorf("%s still remembers %v nodes", h.Name(), sizes)
			}
		}
	})
}

func TestSimulatedSuspectedAgentStaysIfItLives(t *testing.T) {
	testenv.Slow(t)
	inLAN(t, 1, func(t *testing.T, l *lan) {
		server, agent := l.all[0], l.agent("a")
		l.net.Isolate(agent.pipe) // gossip still works
		for range 5 {
			time.Sleep(10 * time.Second)
			server.roster.gossip.Suspect(server.self.id, []string{agent.self.id})
		}
		if _, silent := server.listed("a"); silent != 1 || l.logged("does not answer") != "" {
			t.Errorf("got %d silent agents, want one that gossip has never lost", silent)
		}
		l.net.Heal()
		l.within(10*time.Second, "the agent is back", func() bool { c, s := server.listed("a"); return c == 1 && s == 0 })
	})
}

func TestSimulatedServerServesAtItsNewAddress(t *testing.T) {
	testenv.Slow(t)
	const next = "192.0.2.99"
	restart := func(h *lanHost, advertise string, ips ...string) *lanHost {
		h.kill()
		h.life.Stop(ErrClosed) // no handover
		<-h.closed
		cfg := *h.cfg
		cfg.Advertise, cfg.DataDir = advertise, h.lan.t.TempDir() // the old node may keep its files locked
		nodetest.Must(h.lan.t, os.CopyFS(cfg.DataDir, os.DirFS(h.cfg.DataDir)))
		return h.lan.start(cfg, ips...)
	}
	for _, c := range sample([]struct {
		name   string
		server int
		move   func(*lan, *lanHost) *lanHost
	}{
		{"without a name", 2, func(_ *lan, h *lanHost) *lanHost { return restart(h, next, next) }},
		{"the host keeps its old address too", 2, func(_ *lan, h *lanHost) *lanHost { return restart(h, next, next, "192.0.2.3") }},
		{"the name is early", 2, func(l *lan, h *lanHost) *lanHost {
			l.setName("s3", next)
			return restart(h, "s3", next)
		}},
		{"the name is late", 2, func(l *lan, h *lanHost) *lanHost {
			h = restart(h, "s3", next)
			time.Sleep(20 * time.Second)
			l.setName("s3", next)
			return h
		}},
		{"while it runs", 2, func(l *lan, h *lanHost) *lanHost {
			h.setAddresses(next)
			l.setName("s3", next)
			return h
		}},
		{"it has no join addresses", 0, func(l *lan, h *lanHost) *lanHost {
			l.setName("s1", next)
			return restart(h, "s1", next)
		}},
	}) {
		t.Run(c.name, func(t *testing.T) {
			inLAN(t, 3, func(t *testing.T, l *lan) {
				agent := l.agent("a")
				time.Sleep(2 * time.Second)
				nodes := slices.Clone(l.all)
				moved := c.move(l, nodes[c.server])
				nodes[c.server] = moved
				began := time.Now()
				known := func() bool {
					return !slices.ContainsFunc(nodes, func(h *lanHost) bool {
						return !h.router.isConnected(moved.self.id) ||
							!slices.ContainsFunc(h.roster.all(), func(m gossip.Member) bool { return m.ID == moved.self.id && m.IP.String() == next })
					})
				}
				l.within(30*time.Second, "all nodes know the new address", known)
				t.Logf("known after %v", time.Since(began))
				l.within(time.Minute, "the server leads", func() bool {
					_, _ = agent.Transfer(t.Context(), moved.Name())
					return moved.router.leading.Load() != nil
				})
				agent.lockSteadily(40)
				if !known() || l.logged("--data-dir") != "" {
					t.Errorf("still known: %v; advice: %s", known(), l.logged("--data-dir"))
				}
			})
		})
	}
}

// lockSteadily takes a lock each second.
func (h *lanHost) lockSteadily(seconds int) {
	h.lan.t.Helper()
	for i := range seconds {
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		_, res, err := h.Acquire(ctx, schema.Acquire{Owner: "o", Locks: []string{fmt.Sprint("l", i)}}, func(schema.Event) {})
		if cancel(); err != nil || res.Code != schema.Granted {
			h.lan.t.Fatalf("request %d: got %+v, %v", i, res, err)
		}
	}
}

func TestSimulatedAgentReachesALeaderThatGossipHasLost(t *testing.T) {
	testenv.Slow(t)
	inLAN(t, 2, func(t *testing.T, l *lan) {
		early, leader := l.agent("early"), l.all[1]
		l.within(time.Minute, "s2 leads", func() bool {
			_, _ = early.Transfer(t.Context(), "s2")
			return leader.router.leading.Load() != nil
		})
		leader.roster.gossip.Close()
		early.lockSteadily(10)
		l.agent("late") // waits until it has reached the leader
	})
}

func TestSimulatedCopyOfARunningServerIsReported(t *testing.T) {
	testenv.Slow(t)
	inLAN(t, 2, func(t *testing.T, l *lan) {
		original := l.all[1]
		cfg := *original.cfg
		cfg.Advertise, cfg.DataDir = "192.0.2.99", t.TempDir()
		nodetest.Must(t, os.CopyFS(cfg.DataDir, os.DirFS(original.cfg.DataDir)))
		l.start(cfg, cfg.Advertise)
		time.Sleep(10 * time.Second)
		if got := l.all[0].roster.gossip.Address(original.self.id); got != original.self.addr || l.logged("have the same id") == "" {
			t.Errorf("got the address %s and the log %q, want the original's address and a report", got, l.logged("same id"))
		}
	})
}

func TestSimulatedRepeatedDeathReportIsWrittenOnce(t *testing.T) {
	inLAN(t, 1, func(t *testing.T, l *lan) {
		h, p := l.all[0], schema.Process{Host: "far", PID: 7}
		_, res, err := h.Acquire(t.Context(), schema.Acquire{Owner: "o", Locks: []string{"a"}, Autounlock: true, Process: p}, func(schema.Event) {})
		nodetest.Must(t, err)
		before := h.server.raft.LastIndex()
		for range 10 {
			h.roster.gossip.NotifyMsg(peerwire.MustJSON(schema.ProcessGone{Process: p, Fences: []schema.Fence{res.Fence}}))
			time.Sleep(200 * time.Millisecond)
		}
		cause, err := h.Ended(t.Context(), res.Fence)
		if n := h.server.raft.LastIndex() - before; n != 1 || cause != schema.CauseProcessGone {
			t.Errorf("got %d log entries and the cause %v, %v; want one entry that ends the hold", n, cause, err)
		}
	})
}

// TestNodeRefusesNamesTooLongForGossip gives a node names that do not fit into a gossip
// message. The node refuses to start.
func TestNodeRefusesNamesTooLongForGossip(t *testing.T) {
	f := newFarm(t, 1)
	c := f.confs[0]
	c.Name, c.Advertise = strings.Repeat("n", 255), strings.Repeat("a", 200)+".localhost"
	c.DataDir = t.TempDir()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c.PeerListener, c.Gossip = ln, testenv.FreeAddress(t)
	if n, err := Open(t.Context(), c); err == nil || !strings.Contains(err.Error(), "give a shorter --name or --advertise") {
		t.Errorf("got error %v, want advice to give shorter names", err)
		if n != nil {
			_ = n.Close(context.Background())
		}
	}
}

// TestAgentRetriesItsJoinAddresses starts an agent before any address in its Join list
// answers. The agent keeps trying, and joins as soon as one of the addresses answers.
func TestAgentRetriesItsJoinAddresses(t *testing.T) {
	f := newFarm(t, 1)
	late := testenv.FreeAddress(t)
	agent, err := Open(t.Context(), Config{
		Name: "agent", Agent: true, Join: []string{"no-such-host.invalid:1754", late}, Gossip: testenv.FreeAddress(t), PidstatPort: -1, Logger: testLogger("agent"),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer agent.Close(context.Background())
	if err := f.nodes[0].Close(context.Background()); err != nil {
		t.Fatal(err)
	}
	f.confs[0].Gossip = late
	f.start(0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for agent.Ready(ctx) != nil {
		if ctx.Err() != nil {
			t.Fatal("the agent has not joined after a minute")
		}
		time.Sleep(10 * time.Millisecond)
	}
}

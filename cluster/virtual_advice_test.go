package cluster

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/simhooks"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the tests of the advice in a node's status and errors.

// remedy is a phrase of an advice, and what an operator does who follows it.
type remedy struct {
	phrase string // a regular expression; its group is the argument of follow
	follow func(a *autoscaled, arg string)
}

var (
	justWait = remedy{`^wait\b`, func(*autoscaled, string) {}}
	startIt  = remedy{`^start it|^start the missing servers|until the missing ones are back`, func(a *autoscaled, _ string) { a.startDown() }}
	startNew = remedy{`start a new server|back or replaced`, func(a *autoscaled, _ string) { a.add("new") }}
	removeIt = remedy{`run lockctl remove (\w+)`, (*autoscaled).remove}

	removeMissing = remedy{`back or removed`, func(a *autoscaled, _ string) { a.remove("s1") }}
	upgradeAll    = remedy{`^upgrade the older nodes; restart one server at a time`, func(a *autoscaled, _ string) {
		a.restartAll(func(c *Config) { c.Version = "2" })
	}}
	removeReplaced = remedy{`run lockctl remove NAME for each server that was replaced, before you stop it`, func(a *autoscaled, _ string) {
		for _, name := range []string{"s1", "s2", "s3"} {
			a.remove(name)
			a.killOldest()
			a.mustGrant()
		}
	}}
	raiseExpect = remedy{`raise --bootstrap-expect on all servers; restart one server at a time`, expectAll}
	lowerExpect = remedy{`lower --bootstrap-expect to 3 on all servers; restart one server at a time`, expectAll}
	dropExpect  = remedy{`remove --bootstrap-expect and --replace-after on all servers; restart one server at a time`, func(a *autoscaled, _ string) {
		a.restartAll(func(c *Config) { c.BootstrapExpect, c.ReplaceAfter = 0, 0 })
	}}
	editJoin = remedy{`living servers \(([^)]*)\); or name those servers in join .* restart one server at a time`, func(a *autoscaled, names string) {
		a.restartAll(func(c *Config) {
			c.Join = nil
			for name := range strings.SplitSeq(names, ", ") {
				c.Join = append(c.Join, a.dns[name]+":1754")
			}
		})
	}}
)

func expectAll(a *autoscaled, _ string) {
	n := len(a.up)
	a.restartAll(func(c *Config) { c.BootstrapExpect = n })
}

func (a *autoscaled) remove(server string) {
	_, err := a.up[1].Remove(a.t.Context(), server, false)
	nodetest.Must(a.t, err)
}

// startAgain starts a server that is down, with a copy of its data: a node without a network may take
// too long to stop, and then keeps its files open.
func (a *autoscaled) startAgain(h *lanHost, change func(*Config)) *lanHost {
	_ = h.Close(context.Background())
	cfg := a.configs[h.cfg.DataDir]
	cfg.DataDir = a.t.TempDir()
	nodetest.Must(a.t, os.CopyFS(cfg.DataDir, os.DirFS(h.cfg.DataDir)))
	change(&cfg)
	return a.launch(cfg)
}

func (a *autoscaled) startDown() {
	for _, h := range a.down {
		a.up = append(a.up, a.startAgain(h, func(*Config) {}))
	}
	a.down = nil
}

// restartAll restarts one server at a time.
func (a *autoscaled) restartAll(change func(*Config)) {
	for i, h := range a.up {
		h.kill()
		time.Sleep(time.Second)
		a.up[i] = a.startAgain(h, change)
		a.awaitVoters(len(a.up))
		a.mustGrant()
	}
}

// awaitLinks waits until the servers and the agents are connected to the present process of each server.
// After a power cut, a link to the earlier process counts as up until its silence is noticed.
func (a *autoscaled) awaitLinks(agents ...*lanHost) {
	a.t.Helper()
	for _, from := range slices.Concat(a.up, agents) {
		for _, to := range a.up {
			a.within(time.Minute, fmt.Sprintf("a link from %s to %s", from.Name(), to.Name()), func() bool {
				l := from.router.link(to.self.id)
				return from == to || l != nil && l.Up() && l.LastBoot() == to.self.boot
			})
		}
	}
}

func (a *autoscaled) addVoters(names ...string) {
	for _, name := range names {
		a.add(name)
	}
	a.awaitVoters(len(a.up))
}

// Each case causes a finding, follows one advice of it, and checks that the cluster grants, and that the finding goes.
func TestSimulatedAdviceOnServersIsSafe(t *testing.T) {
	testenv.Slow(t)
	const after = 30 * time.Second
	oneDies := func(a *autoscaled) { a.killOldest() }
	newcomerWaits := func(a *autoscaled) { a.killOldest(); a.add("s4") }
	for _, c := range sample([]struct {
		finding  string
		after    time.Duration
		cause    func(*autoscaled)
		remedies []remedy
	}{
		{"s1 is not reachable", 0, oneDies, []remedy{startIt, removeIt}},
		{"only 3 of 4 voters", 0, newcomerWaits, []remedy{removeMissing}},
		{"s1 is not reachable", after, oneDies, []remedy{startIt, startNew}},
		{"s1 is not reachable", after, newcomerWaits, []remedy{justWait}},
		{"s1 is not reachable", after, func(a *autoscaled) { a.addVoters("s4"); a.killOldest() }, []remedy{justWait}},
		{"only 2 of 3 voters", after, oneDies, []remedy{startIt, startNew}},
		{"1 of 3 servers with a vote", after, func(a *autoscaled) {
			newcomerWaits(a)
			time.Sleep(10 * time.Second)
			a.killOldest()
		}, []remedy{startIt}},
		{"only 2 of the 3 voters", after, func(a *autoscaled) { a.remove("s1"); a.killOldest() }, []remedy{startNew, dropExpect}},
		{"only 3 of the 5 voters", 0, func(a *autoscaled) {
			a.restartAll(func(c *Config) { c.BootstrapExpect = 5 })
		}, []remedy{lowerExpect}},
		{"there are 6 voters", after, func(a *autoscaled) { a.addVoters("s4", "s5", "s6") }, []remedy{removeReplaced}},
		{"there are 5 voters", after, func(a *autoscaled) { a.addVoters("s4", "s5") }, []remedy{raiseExpect}},
		{"different versions", after, func(a *autoscaled) {
			versions := map[string]string{"s1": "1", "s2": "1", "s3": "2"}
			a.restartAll(func(c *Config) { c.Version = versions[c.Name] })
		}, []remedy{upgradeAll}},
		{"come back without its data", 0, func(a *autoscaled) {
			a.killOldest()
			cfg := a.configs[a.down[0].cfg.DataDir]
			cfg.DataDir, cfg.Join = a.t.TempDir(), a.up[1].cfg.Join
			a.up = append(a.up, a.launch(cfg))
		}, []remedy{removeIt}},
		{"leads to 1 of the living servers", after, func(a *autoscaled) {
			a.addVoters("s4")
			a.remove("s1")
			a.killOldest()
		}, []remedy{editJoin}},
	}) {
		for _, r := range sample(c.remedies) {
			t.Run(fmt.Sprint(c.finding, ", ", c.after, ", ", r.phrase[:7]), func(t *testing.T) {
				inAutoscaledLAN(t, c.after, func(t *testing.T, a *autoscaled) {
					c.cause(a)
					time.Sleep(15 * time.Second)
					p := finding(t, a.up[1].Node, c.finding)
					match := regexp.MustCompile(r.phrase).FindStringSubmatch(p.Do + " / " + p.Text)
					if match == nil {
						t.Fatalf("got %+v, want the advice %q", p, r.phrase)
					}
					r.follow(a, match[len(match)-1])
					a.mustGrant()
					a.within(2*time.Minute, "the finding goes", func() bool {
						time.Sleep(time.Second)
						return !slices.ContainsFunc(a.up, func(h *lanHost) bool { return finding(t, h.Node, c.finding).Text != "" })
					})
					a.mustGrant()
				})
			})
		}
	}
}

// An autoscaler replaces each server at its own address, and goes on as soon as any node calls the cluster healthy.
func TestSimulatedHealthyClusterCanLoseAServer(t *testing.T) {
	testenv.Slow(t)
	inAutoscaledLAN(t, 10*time.Second, func(t *testing.T, a *autoscaled) {
		all := func(c *Config) { c.Join = []string{"192.0.2.1:1754", "192.0.2.2:1754", "192.0.2.3:1754"} }
		a.restartAll(all)
		cfg := Config{Name: "w1", Agent: true, Advertise: "198.18.0.1"}
		all(&cfg)
		agent := a.start(cfg, cfg.Advertise)
		isHealthy := func(h *lanHost) bool {
			s, err := h.Report(t.Context(), false)
			return err == nil && !slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Severity != api.Notice })
		}
		for range 3 {
			cfg := a.configs[a.up[0].cfg.DataDir]
			cfg.DataDir = t.TempDir()
			a.killOldest()
			a.mustGrant()
			time.Sleep(8 * time.Second)
			a.up = append(a.up, a.launch(cfg))
			a.within(2*time.Minute, "some node is healthy", func() bool { return isHealthy(agent) || slices.ContainsFunc(a.up, isHealthy) })
			if n := len(a.voters()); n != 3 {
				t.Fatalf("healthy with %d voters", n)
			}
		}
	})
}

// busyLog is a log on a disk that other programs keep busy.
type busyLog struct {
	faultyLog
	delay atomic.Int64
}

func (b *busyLog) StoreLogs(logs []*raft.Log) error {
	time.Sleep(time.Duration(b.delay.Load()))
	return b.faultyLog.StoreLogs(logs)
}

func busyLogOf(n *Node) *busyLog { return n.cfg.Stores.Log.(*busyLog) }

// hostTroubles are the findings about a server's host. cause returns what the advice asks for.
var hostTroubles = []struct {
	finding, advice string
	cause           func(n, witness *Node) (mend func())
}{
	{"nearly full", "make room", func(n, _ *Node) func() {
		n.server.diskWatch.Space.Set(0, true)
		return func() { n.server.diskWatch.Space.Set(1<<40, false) }
	}},
	{"hangs", "check the storage; the server returns by itself", func(n, _ *Node) func() {
		hang := make(chan struct{})
		busyLogOf(n).set(nil, hang)
		return func() { close(hang) }
	}},
	{"to write to its disk", "give its data directory a disk that other programs do not keep busy", func(n, _ *Node) func() {
		busyLogOf(n).delay.Store(int64(300 * time.Millisecond))
		return func() { busyLogOf(n).delay.Store(0) }
	}},
	{"the clock of server", "run NTP", func(n, witness *Node) func() {
		// All nodes of a simulation have one clock, so the witness gets further reports with a wrong time.
		ctx, mend := context.WithCancel(witness.life.Context())
		go func() {
			for ; ctx.Err() == nil; time.Sleep(time.Second) {
				for _, l := range witness.router.allLinks() {
					if l.ID == n.self.id {
						l.Reports.Note(health.Report{}.Append(nil, time.Now().Add(time.Minute)), time.Now())
					}
				}
			}
		}()
		return mend
	}},
}

func TestSimulatedAdviceOnHostsIsSafe(t *testing.T) {
	testenv.Slow(t)
	for _, c := range hostTroubles {
		for _, role := range []string{"leader", "follower"} {
			t.Run(c.finding+", "+role, func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					s := newSim(t, 0)
					s.configure = func(c *Config) { c.Stores.Log = &busyLog{faultyLog: faultyLog{LogStore: c.Stores.Log}} }
					s.grow(3)
					defer s.close()
					n, witness := s.leader(), s.follower()
					if role == "follower" {
						n, witness = witness, n
					}
					grants := func() bool {
						ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
						defer cancel()
						res, err := witness.Submit(ctx, schema.Acquire{Owner: "ann", Locks: []string{fmt.Sprint("at", time.Now().UnixNano())}})
						return err == nil && res.Code == schema.Granted
					}
					// grantUntil reports whether the finding comes or goes while the cluster is in use.
					grantUntil := func(found bool) bool {
						for range 150 {
							time.Sleep(time.Second)
							if grants() && (finding(t, witness, c.finding).Text != "") == found {
								return true
							}
						}
						return false
					}
					mend := c.cause(n, witness)
					came, p := grantUntil(true), finding(t, witness, c.finding)
					mend()
					if !came || !strings.HasPrefix(p.Do, c.advice) {
						t.Errorf("got %+v; want grants, and the advice %q", p, c.advice)
					}
					if !grantUntil(false) {
						t.Errorf("after the advice: got %+v; want grants, and no finding", finding(t, witness, c.finding))
					}
				})
			})
		}
	}
}

func TestSimulatedAdviceFormsANewCluster(t *testing.T) {
	testenv.Slow(t)
	inLAN(t, 0, func(t *testing.T, l *lan) {
		a := &autoscaled{lan: l, configs: make(map[string]Config)}
		a.add("s1")
		a.add("s2")
		time.Sleep(15 * time.Second)
		p := finding(t, a.up[1].Node, "does not exist yet")
		if !strings.HasPrefix(p.Do, "start lockerd on all servers") {
			t.Fatalf("got %+v, want the advice to start the servers", p)
		}
		a.add("s3")
		a.awaitVoters(3)
		a.mustGrant()
		p = finding(t, a.up[1].Node, "does not exist yet")
		if p.Text != "" {
			t.Errorf("after the advice: got %+v", p)
		}
	})
}

func TestSimulatedLimitedAgentSendsUsersToAServer(t *testing.T) {
	for _, limits := range []bool{true, false} {
		bubble(t, func(t *testing.T) {
			s := newOrderSimWith(t, 1, 1, func(c *Config) { c.Access.LimitAgents = limits && !c.Agent })
			defer s.close()
			agent := s.nodes["agent1"]
			s.until("the server's report", func() bool { return agent.router.allLinks()[0].Reports.Any() })
			for n, want := range map[*Node]bool{agent: limits, s.leader(): false} {
				server, w := NewHTTPServer(n, n.log), httptest.NewRecorder()
				r := httptest.NewRequest(http.MethodPost, "http://localhost/v1/pause", strings.NewReader(`{"scope":"host","name":"w2"}`))
				r.Header.Set("Content-Type", "application/json")
				server.Handler.ServeHTTP(w, r)
				server.Close()
				if w.Code != http.StatusForbidden || strings.Contains(w.Body.String(), "as root on a server") != want {
					t.Errorf("%s, with limits %v: got %d %s", n.Name(), limits, w.Code, w.Body)
				}
			}
		})
	}
}

func TestSimulatedOldAgentSaysThatItIsRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSimWith(t, 1, 0, func(c *Config) {
			if c.Agent {
				c.Simulation = &simhooks.Hooks{Format: schema.LatestFormat - 1}
			}
		})
		defer s.close()
		s.until("the latest format", func() bool { return s.leader().server.format() == schema.LatestFormat })
		agent := s.start("agent1")
		s.until("the refusal", func() bool { return finding(t, agent, "your release is too old").Text != "" })
		if p := finding(t, agent, "upgrade this node"); p.Check != "majority" || strings.Contains(p.Do, "recover") {
			t.Errorf("got %+v, want the server's advice alone", p)
		}
	})
}

func TestStatusWarnsOfAnInheritedDrain(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 1, func(c *Config) { c.machine = &datadir.Machine{Name: "old", Boot: "b1"} })
	n := f.nodes[0]
	must(t, waitUntil("the record of the host", func() bool {
		table, err := n.Table(t.Context(), false)
		return err == nil && table.Format == schema.LatestFormat && len(table.Hosts) > 0
	}))
	warns := func() bool { return finding(t, n, "name of a drained host").Severity == api.Warning }
	drain := func() {
		t.Helper()
		_, err := n.Submit(t.Context(), schema.Pause{Scope: schema.ScopeHost, Name: schema.LowerHost(n.self.host)})
		must(t, err)
		if warns() {
			t.Error("the status warns of the machine that was drained itself")
		}
	}
	drain()
	must(t, n.Close(t.Context()))
	f.confs[0].machine = &datadir.Machine{Name: "new", Boot: "b2"}
	n = f.start(0)
	must(t, waitUntil("the warning", warns))
	drain()
}

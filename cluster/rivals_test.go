package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the tests of a second cluster in the place of the first.

func (h *lanHost) try(lock string) schema.Result {
	h.lan.t.Helper()
	_, res, err := h.Acquire(context.Background(), schema.Acquire{Owner: "o", Locks: []string{lock}}, func(schema.Event) {})
	nodetest.Must(h.lan.t, err)
	return res
}

func TestSimulatedNewClusterWaitsForTheJobsOfAFormerOne(t *testing.T) {
	for name, down := range map[string]time.Duration{"the agent calls its server": time.Second, "the agent only gossips": 2 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			inLAN(t, 1, func(t *testing.T, l *lan) {
				agent := l.agent("w1")
				old := agent.try("db")
				l.all[0].kill()
				time.Sleep(down)
				s := l.start(Config{Name: "s1", Advertise: "s1", DataDir: t.TempDir(), LogStore: LogStoreBolt, HistoryAge: -1, BootstrapExpect: 1}, "192.0.2.1")
				s.awaitReady()
				l.within(30*time.Second, "the status names the agent", func() bool {
					status, _ := s.Report(context.Background(), false)
					return slices.ContainsFunc(status.Problems, func(p api.Problem) bool {
						return strings.Contains(p.Text, "former cluster") && strings.Contains(p.Text, "w1")
					})
				})
				time.Sleep(2 * time.Second)
				l.within(10*time.Second, "the agent says that its server belongs to another cluster", func() bool {
					status, _ := agent.Report(context.Background(), false)
					return len(status.Problems) == 1 && strings.HasSuffix(status.Problems[0].Text, "belong to another cluster: s1")
				})
				if res := s.try("db"); res.Code != schema.Busy || res.Owner != schema.OwnerSettling {
					t.Errorf("got %+v, want a cluster that settles", res)
				}
				time.Sleep(time.Minute)
				if res := s.try("db"); res.Code != schema.Granted || res.Fence <= old.Fence {
					t.Errorf("after a minute: got %+v, want a fence above %d", res, old.Fence)
				}
				if l.logged("jobs of a former cluster") == "" {
					t.Error("the log does not say why nothing was granted")
				}
			})
		})
	}
}

// The gossip of a server that has formed its cluster alone may lack the cluster's id.
func TestSimulatedAgentKnowsTheClusterOfItsFirstGrant(t *testing.T) {
	for lasts := time.Duration(0); lasts < 2*peerwire.PingInterval; lasts += peerwire.PingInterval / 4 {
		inLAN(t, 1, func(t *testing.T, l *lan) {
			agent := l.agent("w1")
			agent.try("db")
			time.Sleep(lasts)
			l.all[0].kill()
			agent.router.link(l.all[0].self.id).Disconnect() // as the kernel does for a process that is killed
			time.Sleep(time.Second)
			s := l.start(Config{Name: "s1", Advertise: "s1", DataDir: t.TempDir(), LogStore: LogStoreBolt, HistoryAge: -1, BootstrapExpect: 1}, "192.0.2.1")
			s.awaitReady()
			time.Sleep(30 * time.Second)
			if res := s.try("db"); res.Owner != schema.OwnerSettling {
				t.Errorf("the server was replaced %v after a grant: got %+v, want a cluster that settles", lasts, res)
			}
		})
	}
}

func TestSimulatedAgentIsReadyOnlyWithAMajority(t *testing.T) {
	for _, leaderStays := range []bool{true, false} {
		t.Run(fmt.Sprint("the leader stays: ", leaderStays), func(t *testing.T) {
			inLAN(t, 3, func(t *testing.T, l *lan) {
				servers := slices.Clone(l.all)
				agent := l.agent("w1")
				stays := slices.IndexFunc(servers, func(h *lanHost) bool { return (h.router.leading.Load() != nil) == leaderStays })
				others := slices.Delete(servers, stays, stays+1)
				for _, h := range others {
					l.net.Isolate(h.pipe)
				}
				l.within(30*time.Second, "the agent is not ready", func() bool { return agent.Ready(context.Background()) != nil })
				l.net.Heal()
				agent.awaitReady()
				if res := agent.try("db"); res.Code != schema.Granted {
					t.Errorf("with a majority again: got %+v", res)
				}
			})
		})
	}
}

// startSingle starts a server with the configuration of the single server s1.
func (l *lan) startSingle(ip string) *lanHost {
	return l.start(Config{Name: "s2", Advertise: "s1", DataDir: l.t.TempDir(), LogStore: LogStoreBolt, HistoryAge: -1, BootstrapExpect: 1}, ip)
}

func TestSimulatedCopyOfASingleServerStops(t *testing.T) {
	inLAN(t, 1, func(t *testing.T, l *lan) {
		second := l.startSingle("192.0.2.2")
		l.within(5*time.Second, "the copy stops", func() bool { return errors.Is(second.Err(), ErrRemoved) })
		got := l.all[0].try("db")
		if got.Code != schema.Granted {
			t.Errorf("the first server answers %+v, want a grant", got)
		}
	})
}

func TestSimulatedSingleServerWithJobsWarnsOfAnotherAtItsAddress(t *testing.T) {
	inLAN(t, 1, func(t *testing.T, l *lan) {
		l.setName("s1", "192.0.2.2")
		second := l.startSingle("192.0.2.2")
		second.awaitReady()
		second.try("db")
		for _, step := range []struct{ ip, severity string }{{"192.0.2.1", api.Warning}, {"192.0.2.2", ""}} {
			l.setName("s1", step.ip)
			time.Sleep(addressCheckEvery + time.Second)
			got := finding(t, second.Node, "another server answers")
			if got.Severity != step.severity || second.Err() != nil {
				t.Errorf("s1 is %s: got %+v, %v; want a running server, and the severity %q", step.ip, got, second.Err(), step.severity)
			}
		}
	})
}

// Gossip reports the members one by one, so a starting agent may hear of a restored copy first.
func TestStartingAgentPrefersTheOldClusterToACopy(t *testing.T) {
	old := gossip.Member{ID: "old", Addr: "old:1753", Cluster: datadir.NewID()}
	copied := gossip.Member{ID: "copy", Addr: "copy:1753", Cluster: datadir.SuccessorID(old.Cluster, time.Now())}
	for name, tt := range map[string]struct {
		later []gossip.Member
		want  string
	}{
		"the old cluster works":   {[]gossip.Member{copied, old}, old.Cluster},
		"the old cluster is lost": {[]gossip.Member{copied}, copied.Cluster},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				heard := []gossip.Member{copied}
				n := unopened(t, Config{Agent: true, liveServers: func() []gossip.Member { return heard }})
				n.self.stored = &datadir.Identity{}
				n.role.(*agent).learnCluster()
				if servers := n.role.servers(); len(servers) > 0 {
					t.Errorf("the agent connects to %v at once", servers)
				}
				heard = tt.later
				time.Sleep(peerwire.PingInterval)
				n.role.(*agent).learnCluster()
				if got := n.self.clusterID(); got != tt.want {
					t.Errorf("the agent has joined %q, want %q", got, tt.want)
				}
			})
		})
	}
}

package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// autoscaled is a cluster of three servers whose hosts come and go.
type autoscaled struct {
	*lan
	after time.Duration
	up    []*lanHost // the oldest first
	down  []*lanHost

	configs map[string]Config // by data directory
}

func inAutoscaledLAN(t *testing.T, after time.Duration, f func(*testing.T, *autoscaled)) {
	inLAN(t, 0, func(t *testing.T, l *lan) {
		a := &autoscaled{lan: l, after: after, configs: make(map[string]Config)}
		for i := range 3 {
			a.add(fmt.Sprint("s", i+1))
		}
		a.awaitVoters(3)
		f(t, a)
	})
}

// add starts a server without data, on a new host.
func (a *autoscaled) add(name string) {
	ip := fmt.Sprint("192.0.2.", len(a.all)+1)
	a.setName(name, ip)
	cfg := Config{Name: name, Advertise: name, DataDir: a.t.TempDir(), LogStore: LogStoreBolt, HistoryAge: -1, BootstrapExpect: 3, ReplaceAfter: a.after}
	for _, h := range a.up {
		cfg.Join = append(cfg.Join, h.Addresses()[0].String()+":1754") // memberlist would ask the real resolver for a name
	}
	a.up = append(a.up, a.launch(cfg))
}

// launch starts a server at the address of its name.
func (a *autoscaled) launch(cfg Config) *lanHost {
	a.configs[cfg.DataDir] = cfg
	return a.start(cfg, a.dns[cfg.Name])
}

func (a *autoscaled) killOldest() {
	a.up[0].kill()
	a.down, a.up = append(a.down, a.up[0]), a.up[1:]
}

func (a *autoscaled) voters() map[string]bool { return a.up[0].server.voterIDs(a.t.Context()) }

// awaitVoters waits until there are n voters, and all running servers are ready and among them.
func (a *autoscaled) awaitVoters(n int) {
	a.t.Helper()
	a.within(2*time.Minute, fmt.Sprint(n, " voters"), func() bool {
		voters := a.voters()
		return len(voters) == n && !slices.ContainsFunc(a.up, func(h *lanHost) bool { return !voters[h.self.id] || h.Ready(a.t.Context()) != nil })
	})
}

// finding returns the first of a node's findings that contains text, or the zero value.
func finding(t *testing.T, n *Node, text string) api.Problem {
	s, err := n.Report(t.Context(), false)
	nodetest.Must(t, err)
	for _, p := range s.Problems {
		if strings.Contains(p.Text, text) {
			return p
		}
	}
	return api.Problem{}
}

func TestSimulatedNewServersReplaceDeadOnes(t *testing.T) {
	testenv.Slow(t)
	const after = 30 * time.Second
	inAutoscaledLAN(t, after, func(t *testing.T, a *autoscaled) {
		held, err := a.up[0].Submit(t.Context(), schema.Acquire{Owner: "ann", Locks: []string{"a"}})
		nodetest.Must(t, err)

		a.killOldest()
		time.Sleep(2 * after)
		if n := len(a.voters()); n != 3 {
			t.Fatalf("got %d voters without a new server, want 3", n)
		}
		a.add("s4")
		a.awaitVoters(3)

		for _, name := range []string{"s5", a.up[1].Name()} { // the second one returns with an empty disk
			old, killed := a.up[0].self.id, time.Now()
			a.killOldest()
			a.add(name)
			a.within(2*time.Minute, "the removal", func() bool { return !a.voters()[old] })
			if waited := time.Since(killed); waited < after {
				t.Errorf("%s replaced a server after only %v", name, waited)
			}
			a.awaitVoters(3)
		}

		res, err := a.up[2].Status(t.Context(), "ann", []string{"a"})
		if err != nil || res.Code != schema.Granted || res.Fence != held.Fence {
			t.Errorf("after all servers were replaced: got %+v, %v; want the hold with fence %d", res, err, held.Fence)
		}
	})
}

func TestSimulatedStatusWarnsOfTheLastSpareVote(t *testing.T) {
	testenv.Slow(t)
	inAutoscaledLAN(t, 0, func(t *testing.T, a *autoscaled) {
		a.add("s4")
		a.awaitVoters(4)
		a.killOldest()
		time.Sleep(time.Minute)
		if p := finding(t, a.up[0].Node, "only 3 of 4 voters"); p.Severity != api.Warning {
			t.Errorf("got %+v, want a warning", p)
		}
	})
}

func (a *autoscaled) mustGrant() {
	a.t.Helper()
	a.up[0].awaitReady()
	ctx, cancel := context.WithTimeout(a.t.Context(), 30*time.Second)
	defer cancel()
	res, err := a.up[0].Submit(ctx, schema.Acquire{Owner: "ann", Locks: []string{fmt.Sprint("at", time.Now().UnixNano())}})
	if err != nil || res.Code != schema.Granted {
		a.t.Fatalf("got %+v, %v; want a grant", res, err)
	}
}

func TestSimulatedOperatorMayRemoveADeadServerLast(t *testing.T) {
	testenv.Slow(t)
	inAutoscaledLAN(t, 0, func(_ *testing.T, a *autoscaled) {
		a.killOldest()
		a.add("s4")
		a.awaitVoters(4)
		a.remove("s1")
		a.awaitVoters(3)
		a.mustGrant()
	})
}

func (a *autoscaled) killNewest() {
	a.up[len(a.up)-1].kill()
	a.up = a.up[:len(a.up)-1]
}

func TestSimulatedDeathOfANewServerKeepsTheMajority(t *testing.T) {
	testenv.Slow(t)
	t.Run("it came after the death", func(t *testing.T) {
		inAutoscaledLAN(t, 2*time.Minute, func(_ *testing.T, a *autoscaled) {
			a.killOldest()
			a.add("s4")
			time.Sleep(30 * time.Second)
			a.killNewest()
			a.mustGrant()
		})
	})
	t.Run("it came before the death", func(t *testing.T) {
		inAutoscaledLAN(t, 2*time.Minute, func(_ *testing.T, a *autoscaled) {
			a.add("s4")
			a.awaitVoters(4)
			a.killOldest()
			time.Sleep(30 * time.Second)
			a.killNewest()
			a.mustGrant()
		})
	})
}

package cluster

import (
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// besideAgent runs f when an agent has just called its cluster healthy. The first server does not lead.
func besideAgent(t *testing.T, f func(t *testing.T, a *autoscaled, agent *lanHost)) {
	testenv.Slow(t)
	inAutoscaledLAN(t, time.Minute, func(t *testing.T, a *autoscaled) {
		agent := a.start(Config{Name: "w1", Agent: true, Advertise: "198.18.0.1", Join: []string{"192.0.2.1:1754", "192.0.2.2:1754", "192.0.2.3:1754"}}, "198.18.0.1")
		a.restartAll(func(c *Config) { c.Join = agent.cfg.Join })
		a.awaitLinks(agent)
		a.within(time.Minute, "a healthy agent", func() bool { return len(warningsOf(t, agent)) == 0 })
		time.Sleep(2 * sharedReportAge)
		if a.up[0].server.router.leading.Load() != nil {
			a.up[0], a.up[1] = a.up[1], a.up[0]
		}
		if warnings := warningsOf(t, agent); len(warnings) > 0 {
			t.Fatalf("got %+v before any change", warnings)
		}
		f(t, a, agent)
	})
}

func warningsOf(t *testing.T, h *lanHost) []api.Problem {
	s, err := h.Report(t.Context(), false)
	nodetest.Must(t, err)
	return slices.DeleteFunc(s.Problems, func(p api.Problem) bool { return p.Severity == api.Notice })
}

func TestSimulatedAgentIsNotHealthyRightAfterARemoval(t *testing.T) {
	besideAgent(t, func(t *testing.T, a *autoscaled, agent *lanHost) {
		a.remove(a.up[0].Name())
		if p := finding(t, agent.Node, "only 2 of the 3 voters"); p.Severity != api.Warning {
			t.Errorf("got %+v, want a warning of too few voters", warningsOf(t, agent))
		}
	})
}

func TestSimulatedAgentGivesTheAdviceOfTheLeader(t *testing.T) {
	besideAgent(t, func(t *testing.T, a *autoscaled, agent *lanHost) {
		a.killOldest()
		time.Sleep(30 * time.Second)
		for _, text := range []string{"is not reachable", "only 2 of 3 voters"} {
			got, want := finding(t, agent.Node, text), finding(t, a.up[0].Node, text)
			if got.Do != want.Do || want.Do == "" {
				t.Errorf("%s: the agent advises %q, and a server %q", text, got.Do, want.Do)
			}
		}
	})
}

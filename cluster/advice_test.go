package cluster

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/simhooks"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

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

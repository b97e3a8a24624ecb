package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// The commands pass no check of the agent, so only the servers can refuse them.
func TestSimulatedServersLimitAgents(t *testing.T) {
	testenv.Slow(t)
	inAutoscaledLAN(t, 0, func(t *testing.T, a *autoscaled) {
		join := []string{"192.0.2.1:1754", "192.0.2.2:1754", "192.0.2.3:1754"}
		agent := func(name, ip string) *lanHost {
			h := a.start(Config{Name: name, Agent: true, Advertise: ip, Join: join}, ip)
			a.awaitLinks(h)
			return h
		}
		w1, w2 := agent("w1", "198.18.0.1"), agent("w2", "198.18.0.2")
		want := func(refused bool, from *lanHost, c schema.Command) schema.Result {
			t.Helper()
			res, err := from.Submit(t.Context(), c)
			nodetest.Must(t, err)
			if (res.Code == schema.Refused) != refused || strings.Contains(res.Reason, "--limit-agents") != refused {
				t.Errorf("%T%+[1]v from %s: got %v %q, want refused: %v", c, from.Name(), res.Code, res.Reason, refused)
			}
			return res
		}
		var nonce byte
		order := func(nodes ...string) schema.Command {
			nonce++
			return schema.OrderOpen{Nonce: [16]byte{nonce}, By: "root", Action: "freeze", Nodes: nodes, AllNodes: nodes == nil}
		}
		want(false, w1, order("s1"))

		a.restartAll(func(c *Config) { c.Access.LimitAgents = c.Name != "s3" })
		a.within(time.Minute, "a warning of the difference", func() bool { return finding(t, w1.Node, "but not on s3").Text != "" })
		a.restartAll(func(c *Config) { c.Access.LimitAgents = true })
		a.awaitLinks(w1, w2)
		a.within(time.Minute, "the warning goes", func() bool { return finding(t, w1.Node, "--limit-agents").Text == "" })
		time.Sleep(5 * time.Second)

		end := schema.OrderEnd{Order: want(false, w2, order("w2")).Order, By: "root", Reason: schema.OrderThawed}
		for _, c := range []schema.Command{
			order(), order("w2"), order("w1", "w2"), end,
			schema.RemoveServer{ID: a.up[0].self.id, Name: "s1", Addr: a.up[0].self.addr},
			schema.RevokeToken{ID: 1},
			schema.ListToken{ID: 1, Name: "ann", Role: "admin", Key: "k", Expires: 1},
			schema.Reopen{Last: true},
			schema.Settle{Fence: 300, Reverted: true},
			schema.NodeGone{Node: w2.pending.Incarnation()},
			schema.Pause{Scope: schema.ScopeHost, Name: "elsewhere"},
			schema.Vacate{Host: "elsewhere", By: "root"},
		} {
			want(true, w1, c)
		}
		want(false, w2, end)
		want(false, w1, schema.Pause{Scope: schema.ScopeHost, Name: schema.LowerHost(w1.self.host)})
		for _, server := range a.up {
			want(false, server, order("w1"))
		}
		want(true, agent("w2", "198.18.0.3"), order("w2"))
		want(true, agent("s1", "198.18.0.4"), order("s1"))
	})
}

func TestSimulatedRefusedThawSaysWhatItHasEnded(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSimWith(t, 1, 1, func(c *Config) { c.Access.LimitAgents = !c.Agent })
		defer s.close()
		n := s.leader()
		for _, name := range []string{"agent1", n.Name()} {
			s.reach(n, s.open(n, api.OrderRequest{Action: "freeze", Nodes: []string{name}}), schema.OrderFrozen)
		}
		_, err := s.nodes["agent1"].Thaw(t.Context(), api.ThawRequest{All: true}, "ann")
		if err == nil || !strings.Contains(err.Error(), "has ended 1 of the orders") {
			t.Errorf("got %v, want a refusal that counts the agent's own order", err)
		}
	})
}

package cluster

import (
	"errors"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// TestOrderForAllNodesNeedsEveryNode requests an order for all nodes while a server is down.
// The order is refused while the server is disconnected. It is also refused after the table has
// dropped that server, because the server is still in the configuration of Raft.
func TestOrderForAllNodesNeedsEveryNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 1)
		defer s.close()
		down, leader, agent := s.follower(), s.leader(), s.nodes["agent1"]
		refused := func() {
			t.Helper()
			for _, n := range []*Node{leader, agent} {
				_, err := n.OpenOrder(t.Context(), freezeAll(), "root@test")
				var no adminhttp.Refusal
				if !errors.As(err, &no) || !strings.Contains(err.Error(), down.Name()) || !strings.Contains(err.Error(), "disconnected") {
					t.Errorf("%s: got error %v, want a refusal: %s is disconnected", n.Name(), err, down.Name())
				}
			}
		}
		s.kill(down)
		s.until("the server to be disconnected", func() bool { return len(leader.connectedNames()) == 3 })
		refused()
		s.until("the table to drop the server", func() (gone bool) {
			leader.server.replica.View(func(m *fsm.Machine) { gone = len(m.Nodes()) == 3 })
			return gone
		})
		refused()
		s.start(down.Name())
		s.joined()
		id := s.open(agent, freezeAll())
		if o := s.reach(agent, id, schema.OrderFrozen); len(o.Nodes) != 4 {
			t.Errorf("got %+v, want 4 nodes", o)
		}
		if _, err := leader.Thaw(t.Context(), api.ThawRequest{All: true}, "ann"); err != nil {
			t.Fatal(err)
		}
	})
}

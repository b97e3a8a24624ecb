package cluster

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

// TestOrderEndsWhenANodeThawsByItself has the executor of one node end its freeze, with
// several causes. The order must end with the reason that belongs to the cause.
func TestOrderEndsWhenANodeThawsByItself(t *testing.T) {
	for _, tc := range []struct {
		cause  string
		reason schema.OrderReason
		text   string
		want   schema.ThawCause
	}{
		{"local", schema.OrderFailed, "node agent1: it was thawed on the host itself", schema.ThawLocal},
		{"guard", schema.OrderFailed, "node agent1: what guards the freeze was lost", schema.ThawGuard},
		{"failed", schema.OrderFailed, "node agent1: what guards the freeze was lost", schema.ThawGuard},
		{"deadline", schema.OrderDeadline, "node agent1", schema.ThawDeadline},
	} {
		t.Run(tc.cause, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newOrderSim(t, 3, 1)
				defer s.close()
				n, x := s.nodes["n1"], s.execs["agent1"]
				cause := func(o api.OrderInfo) (cause string) {
					for _, p := range o.Nodes {
						if p.Node == "agent1" {
							cause = p.Cause
						}
					}
					return cause
				}
				id := s.open(n, freezeAll())
				s.reach(n, id, schema.OrderFrozen)
				x.mu.Lock()
				f := x.parts[0]
				x.mu.Unlock()
				f.undo(tc.cause)
				if o := s.closed(n, id, tc.reason, tc.text); cause(o) != tc.want.String() {
					t.Errorf("got %+v, want cause %v for agent1", o, tc.want)
				}
			})
		})
	}
}

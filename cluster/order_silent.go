package cluster

import (
	"context"

	"github.com/lockerd/lockerd/fsm"
)

// endSilentOrders ends an open order if one of its nodes is silent. Until an order ends, each node
// with a part in it has to keep asking the leader for the order's state. Only the leader calls
// endSilentOrders.
func (n *Node) endSilentOrders(ctx context.Context, lead *leaderTerm) {
	var open []*fsm.Order
	n.replica.View(func(m *fsm.Machine) { open, _ = m.Orders() })
	for _, c := range lead.askers.Silent(open, 2*n.cfg.OrderGrace) {
		n.log.Warn("a node no longer asks for the state of its order: ending the order", "order", c.Order, "node", c.By)
		if _, err := lead.do(ctx, c); err != nil {
			return // the term ends
		}
	}
}

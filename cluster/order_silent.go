package cluster

import (
	"context"

	"github.com/lockerd/lockerd/fsm"
)

// endSilentOrders ends each open order that has a silent node. A node with a part in an order must
// keep asking the leader for the order's state. It counts as silent if it has not asked for twice
// Config.OrderGrace. Only the leader calls endSilentOrders.
func (n *Node) endSilentOrders(ctx context.Context, lead *leaderTerm) {
	var open []*fsm.Order
	n.replica.View(func(m *fsm.Machine) { open, _ = m.Orders() })
	for _, c := range lead.askers.Silent(open, 2*n.cfg.OrderGrace) {
		n.log.Warn("a node no longer asks for the state of its order: ending the order", "order", c.Order, "node", c.By)
		if _, err := lead.do(ctx, c); err != nil {
			return // the term is ending
		}
	}
}

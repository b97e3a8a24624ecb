package peers

import (
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// pushOrder sends an order's event to each node that now has to act. The caller holds ps.mu.
func (ps *Set) pushOrder(e schema.Event) {
	if e.Kind == schema.EventOrderClosed {
		return
	}
	_, waits := orders.Pending(e.Order.State)
	for _, part := range e.Order.Parts {
		if waits(part.State) {
			ps.sendOrder(e.Kind, e.Order, part)
		}
	}
}

// Order sends one part of o to the node that must carry it out, if that node is connected.
func (ps *Set) Order(kind schema.EventKind, o *schema.Order, part *schema.OrderPart) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.sendOrder(kind, o, part)
}

func (ps *Set) sendOrder(kind schema.EventKind, o *schema.Order, part *schema.OrderPart) {
	if p := ps.byIncarnation[part.Node]; p != nil {
		onlyPart := *o
		onlyPart.Parts = []*schema.OrderPart{part}
		p.out.Send(peerwire.FrameOrders, schema.AppendEvent(nil, schema.Event{Kind: kind, By: o.By, Order: &onlyPart}))
	}
}

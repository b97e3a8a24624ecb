package fsm

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// orders contains the open orders, sorted by id, and the latest closed orders, by closing time.
type orders struct {
	last   schema.OrderID // the highest id assigned so far
	open   []*schema.Order
	closed []*schema.Order
	ended  schema.OrdersEnded
}

func (l orders) clone() orders {
	l.open, l.closed = slices.Clone(l.open), slices.Clone(l.closed)
	return l
}

func (l *orders) find(id schema.OrderID) *schema.Order {
	if i := slices.IndexFunc(l.open, func(o *schema.Order) bool { return o.ID == id }); i >= 0 {
		return l.open[i]
	}
	return nil
}

// Orders returns the open orders, sorted by id, and the remembered closed orders, by closing time.
func (m *Machine) Orders() (open, closed []*schema.Order) {
	return slices.Clone(m.orders.open), slices.Clone(m.orders.closed)
}

// Order returns an order, or nil if its id is unknown or forgotten.
func (m *Machine) Order(id schema.OrderID) *schema.Order {
	if o := m.orders.find(id); o != nil {
		return o
	}
	if i := slices.IndexFunc(m.orders.closed, func(o *schema.Order) bool { return o.ID == id }); i >= 0 {
		return m.orders.closed[i]
	}
	return nil
}

func (m *Machine) orderOpen(ask schema.Ask, c schema.OrderOpen) schema.Result {
	for _, list := range [...][]*schema.Order{m.orders.open, m.orders.closed} {
		for _, o := range list {
			if o.Nonce == c.Nonce {
				return schema.Result{Order: o.ID}
			}
		}
	}
	if len(m.orders.open) >= schema.MaxOpenOrders {
		return refused(fmt.Sprintf("%d orders are already open: end one of them first", len(m.orders.open)))
	}
	if c.Attached && ask.Node == 0 {
		return refused("an attached order must come from a node, because it ends when that node is gone")
	}
	if c.Fence != 0 && m.holds.byKey.get(uint64(c.Fence)) == nil {
		return refused(fmt.Sprintf("the hold with fence %d is over", c.Fence))
	}
	parts, reason := m.partsFor(c)
	if reason != "" {
		return refused(reason)
	}
	n := len(parts)
	for _, o := range m.orders.open {
		n += len(o.Parts)
	}
	if n > schema.MaxOpenParts {
		return refused(fmt.Sprintf("the open orders would have %d parts in all; at most %d are allowed", n, schema.MaxOpenParts))
	}
	m.orders.last++
	o := &schema.Order{
		ID: m.orders.last, Nonce: c.Nonce, By: c.By, Action: c.Action, Spec: c.Spec, Timeout: c.Timeout, Within: c.Within,
		Fence: c.Fence, ReleaseLock: c.ReleaseLock, Parts: parts, Opened: m.now,
	}
	if c.Attached {
		o.Requester = ask.Node
	}
	m.orders.open = append(m.orders.open, o)
	m.orderEvent(schema.EventOrderOpened, o)
	return schema.Result{Order: o.ID}
}

// partsFor returns a part for each node that c names, or the reason to refuse c. A restarted node
// may be in the table twice under one name. Only its latest incarnation gets a part, even if c has
// AllNodes. That incarnation must be connected.
func (m *Machine) partsFor(c schema.OrderOpen) (parts []*schema.OrderPart, reason string) {
	latest := make(map[string]*session, len(m.sessions))
	for _, s := range m.sessions {
		latest[s.node.Name] = s
	}
	if c.AllNodes {
		for _, s := range m.sessions {
			switch {
			case latest[s.node.Name] != s:
			case s.node.Away:
				return nil, fmt.Sprintf("node %s is disconnected", wire.Brief(s.node.Name))
			default:
				parts = append(parts, &schema.OrderPart{Node: s.node.Incarnation, Name: s.node.Name})
			}
		}
		if len(parts) == 0 {
			return nil, "there are no nodes"
		}
		return parts, ""
	}
	for _, name := range c.Nodes {
		switch s := latest[name]; {
		case s == nil:
			return nil, fmt.Sprintf("node %s is not in the cluster, or has been disconnected for a long time", wire.Brief(name))
		case s.node.Away:
			return nil, fmt.Sprintf("node %s is disconnected", wire.Brief(name))
		default:
			parts = append(parts, &schema.OrderPart{Node: s.node.Incarnation, Name: name})
		}
	}
	return parts, ""
}

func (m *Machine) orderEvent(kind schema.EventKind, o *schema.Order) {
	m.events = append(m.events, schema.Event{Kind: kind, Order: o, By: o.By, At: m.now})
}

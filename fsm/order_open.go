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

// clone returns a book that later changes of l do not reach.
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
	all := m.orders.clone()
	return all.open, all.closed
}

// Order returns an order, or nil if its id is unknown or forgotten.
func (m *Machine) Order(id schema.OrderID) *schema.Order { return m.orders.get(id) }

// get returns an order, or nil if its id is unknown or forgotten.
func (l *orders) get(id schema.OrderID) *schema.Order {
	if o := l.find(id); o != nil {
		return o
	}
	if i := slices.IndexFunc(l.closed, func(o *schema.Order) bool { return o.ID == id }); i >= 0 {
		return l.closed[i]
	}
	return nil
}

// orderOpen starts an order, unless its nonce is known. Then it returns the earlier order.
func (k *orderClerk) orderOpen(ask schema.Ask, c schema.OrderOpen) schema.Result {
	for _, list := range [...][]*schema.Order{k.orders.open, k.orders.closed} {
		for _, o := range list {
			if o.Nonce == c.Nonce {
				return schema.Result{Order: o.ID}
			}
		}
	}
	if len(k.orders.open) >= schema.MaxOpenOrders {
		return schema.Refusal(fmt.Sprintf("%d orders are already open: end one of them first", len(k.orders.open)))
	}
	if c.Attached && ask.Node == 0 {
		return schema.Refusal("an attached order must come from a node, because it ends when that node is gone")
	}
	if c.Fence != 0 && !k.table.HasHold(c.Fence) {
		return schema.Refusal(fmt.Sprintf("the hold with fence %d is over", c.Fence))
	}
	parts, reason := k.partsFor(c)
	if reason != "" {
		return schema.Refusal(reason)
	}
	n := len(parts)
	for _, o := range k.orders.open {
		n += len(o.Parts)
	}
	if n > schema.MaxOpenParts {
		return schema.Refusal(fmt.Sprintf("the open orders would have %d parts in all; at most %d are allowed", n, schema.MaxOpenParts))
	}
	k.orders.last++
	o := &schema.Order{
		ID: k.orders.last, Nonce: c.Nonce, By: c.By, Action: c.Action, Spec: c.Spec, Timeout: c.Timeout, Within: c.Within,
		Fence: c.Fence, ReleaseLock: c.ReleaseLock, Parts: parts, Opened: k.now,
	}
	if c.Attached {
		o.Requester = ask.Node
	}
	k.orders.open = append(k.orders.open, o)
	k.orderEvent(schema.EventOrderOpened, o)
	return schema.Result{Order: o.ID}
}

// partsFor returns a part for each node that c names, or the reason to refuse c. A restarted node
// may be in the table twice under one name. Only its latest incarnation gets a part, even if c has
// AllNodes. That incarnation must be connected.
func (k *orderClerk) partsFor(c schema.OrderOpen) (parts []*schema.OrderPart, reason string) {
	nodes := k.table.Nodes()
	latest := make(map[string]schema.Node, len(nodes))
	for _, n := range nodes {
		latest[n.Name] = n
	}
	if c.AllNodes {
		for _, n := range nodes {
			switch {
			case latest[n.Name].Incarnation != n.Incarnation:
			case n.Away:
				return nil, fmt.Sprintf("node %s is disconnected", wire.Brief(n.Name))
			default:
				parts = append(parts, &schema.OrderPart{Node: n.Incarnation, Name: n.Name})
			}
		}
		if len(parts) == 0 {
			return nil, "there are no nodes"
		}
		return parts, ""
	}
	for _, name := range c.Nodes {
		switch n, known := latest[name]; {
		case !known:
			return nil, fmt.Sprintf("node %s is not in the cluster, or has been disconnected for a long time", wire.Brief(name))
		case n.Away:
			return nil, fmt.Sprintf("node %s is disconnected", wire.Brief(name))
		default:
			parts = append(parts, &schema.OrderPart{Node: n.Incarnation, Name: name})
		}
	}
	return parts, ""
}

func (k *orderClerk) orderEvent(kind schema.EventKind, o *schema.Order) {
	k.table.Emit(schema.Event{Kind: kind, Order: o, By: o.By, At: k.now})
}

// ordersTable is what a clerk needs of the lock table.
type ordersTable interface {
	// Nodes returns the open incarnations, the lowest first.
	Nodes() []schema.Node
	HasHold(schema.Fence) bool
	// EndHold ends a hold for its order, if it still exists. Before it returns, it calls holdEnded.
	EndHold(f schema.Fence, by string)
	Emit(schema.Event)
}

// An orderClerk changes the orders. It is valid for one command.
type orderClerk struct {
	now    schema.Millis
	orders *orders
	table  ordersTable
}

// at returns a clerk for the command that the table is applying.
func (l *orders) at(now schema.Millis, table ordersTable) *orderClerk {
	return &orderClerk{now, l, table}
}

func (m *Machine) orderClerk() *orderClerk { return m.orders.at(m.now, tableForOrders{m}) }

// tableForOrders connects the orders with the holds and the nodes.
type tableForOrders struct{ *Machine }

func (m tableForOrders) HasHold(f schema.Fence) bool { return m.holds.byKey.get(uint64(f)) != nil }

func (m tableForOrders) EndHold(f schema.Fence, by string) {
	if c := m.holds.byKey.get(uint64(f)); c != nil {
		m.endHold(c, schema.CauseOrder, by)
	}
}

func (m tableForOrders) Emit(e schema.Event) { m.events = append(m.events, e) }

func (m *Machine) reportOrder(c schema.OrderReport) schema.Result {
	changed := m.orderClerk().orderReport(c)
	if changed {
		m.grantWaiters()
	}
	return schema.Result{}
}

func (m *Machine) endOrder(c schema.OrderEnd) schema.Result {
	result, wasOpen := m.orderClerk().orderEnd(c)
	if wasOpen {
		m.grantWaiters()
	}
	return result
}

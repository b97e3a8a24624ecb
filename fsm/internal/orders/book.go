package orders

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

func isFinal(s schema.PartState) bool { return s >= schema.PartFailed }

// allPartsAre reports whether every part is in state a or b.
func allPartsAre(o *schema.Order, a, b schema.PartState) bool {
	return !slices.ContainsFunc(o.Parts, func(p *schema.OrderPart) bool { return p.State != a && p.State != b })
}

// A Book contains the open orders, sorted by id, and the latest closed orders, by closing time. Other packages only read
// its fields, except that a recovery raises Last.
type Book struct {
	Last   schema.OrderID // the highest id assigned so far
	Open   []*schema.Order
	Closed []*schema.Order
	Ended  schema.OrdersEnded
}

// Clone returns a book that later changes of l do not reach.
func (l Book) Clone() Book {
	l.Open, l.Closed = slices.Clone(l.Open), slices.Clone(l.Closed)
	return l
}

func (l *Book) find(id schema.OrderID) *schema.Order {
	if i := slices.IndexFunc(l.Open, func(o *schema.Order) bool { return o.ID == id }); i >= 0 {
		return l.Open[i]
	}
	return nil
}

// Get returns an order, or nil if its id is unknown or forgotten.
func (l *Book) Get(id schema.OrderID) *schema.Order {
	if o := l.find(id); o != nil {
		return o
	}
	if i := slices.IndexFunc(l.Closed, func(o *schema.Order) bool { return o.ID == id }); i >= 0 {
		return l.Closed[i]
	}
	return nil
}

// Open starts an order, unless its nonce is known. Then it returns the earlier order.
func (k *Txn) Open(ask schema.Ask, c schema.OrderOpen) schema.Result {
	for _, list := range [...][]*schema.Order{k.orders.Open, k.orders.Closed} {
		for _, o := range list {
			if o.Nonce == c.Nonce {
				return schema.Result{Order: o.ID}
			}
		}
	}
	if len(k.orders.Open) >= schema.MaxOpenOrders {
		return schema.Refusal(fmt.Sprintf("%d orders are already open: end one of them first", len(k.orders.Open)))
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
	for _, o := range k.orders.Open {
		n += len(o.Parts)
	}
	if n > schema.MaxOpenParts {
		return schema.Refusal(fmt.Sprintf("the open orders would have %d parts in all; at most %d are allowed", n, schema.MaxOpenParts))
	}
	k.orders.Last++
	o := &schema.Order{
		ID: k.orders.Last, Nonce: c.Nonce, By: c.By, Action: c.Action, Spec: c.Spec, Timeout: c.Timeout, Within: c.Within,
		Fence: c.Fence, ReleaseLock: c.ReleaseLock, Parts: parts, Opened: k.now,
	}
	if c.Attached {
		o.Requester = ask.Node
	}
	k.orders.Open = append(k.orders.Open, o)
	k.emit(schema.EventOrderOpened, o)
	return schema.Result{Order: o.ID}
}

// partsFor returns a part for each node that c names, or the reason to refuse c. A restarted node
// may be in the table twice under one name. Only its latest incarnation gets a part, even if c has
// AllNodes. That incarnation must be connected.
func (k *Txn) partsFor(c schema.OrderOpen) (parts []*schema.OrderPart, reason string) {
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

func (k *Txn) emit(kind schema.EventKind, o *schema.Order) {
	k.table.Emit(schema.Event{Kind: kind, Order: o, By: o.By, At: k.now})
}

// Table is what a transaction needs of the lock table.
type Table interface {
	// Nodes returns the open incarnations, the lowest first.
	Nodes() []schema.Node
	HasHold(schema.Fence) bool
	// EndHold ends a hold for its order, if it still exists. Before it returns, it calls HoldEnded.
	EndHold(f schema.Fence, by string)
	Emit(schema.Event)
}

// A Txn changes the orders. It is valid for one command.
type Txn struct {
	now    schema.Millis
	orders *Book
	table  Table
}

// At returns a transaction for the command that the table is applying.
func (l *Book) At(now schema.Millis, table Table) *Txn {
	return &Txn{now, l, table}
}

package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/orders"
	"github.com/lockerd/lockerd/fsm/schema"
)

// The twin (see twin_test.go) keeps every order that there ever was in one list. Every method
// searches the whole list.

func (t *twin) openOrder(ask schema.Ask, c schema.OrderOpen) schema.Result {
	open, parts := 0, 0
	for _, o := range t.orders {
		if o.Nonce == c.Nonce && t.knows(o) {
			return schema.Result{Order: o.ID}
		}
		if o.State != schema.OrderClosed {
			open++
			parts += len(o.Parts)
		}
	}
	o := schema.Order{
		ID: t.order + 1, Nonce: c.Nonce, By: c.By, Action: c.Action, Spec: c.Spec, Timeout: c.Timeout, Within: c.Within,
		Fence: c.Fence, ReleaseLock: c.ReleaseLock, Opened: t.now,
	}
	if c.Attached {
		o.Requester = ask.Node
	}
	held := slices.ContainsFunc(t.holds, func(h schema.Hold) bool { return h.Fence == c.Fence })
	if open == schema.MaxOpenOrders || c.Attached && ask.Node == 0 || c.Fence != 0 && !held {
		return schema.Result{Code: schema.Refused}
	}
	names := c.Nodes
	if c.AllNodes {
		for _, n := range t.nodes {
			if !slices.ContainsFunc(t.nodes, func(l schema.Node) bool { return l.Name == n.Name && l.Incarnation > n.Incarnation }) {
				names = append(names, n.Name)
			}
		}
	}
	for _, name := range names {
		var latest schema.Node
		for _, n := range t.nodes {
			if n.Name == name {
				latest = n
			}
		}
		if latest.Name == "" || latest.Away {
			return schema.Result{Code: schema.Refused}
		}
		o.Parts = append(o.Parts, &schema.OrderPart{Node: latest.Incarnation, Name: name})
	}
	if len(o.Parts) == 0 || parts+len(o.Parts) > schema.MaxOpenParts {
		return schema.Result{Code: schema.Refused}
	}
	t.order++
	t.orders = append(t.orders, o)
	t.tell(schema.EventOrderOpened, o)
	return schema.Result{Order: o.ID}
}

// knows reports whether the table still has an order: it is open, or one of the latest closed
// ones.
func (t *twin) knows(o schema.Order) bool {
	return o.State != schema.OrderClosed || slices.Contains(t.done[max(0, len(t.done)-schema.MaxClosed):], o.ID)
}

// tell adds an event with a copy of the order.
func (t *twin) tell(kind schema.EventKind, o schema.Order) {
	copied := o
	copied.Parts = nil
	for _, p := range o.Parts {
		part := *p
		copied.Parts = append(copied.Parts, &part)
	}
	t.events = append(t.events, schema.Event{Kind: kind, By: o.By, At: t.now, Order: &copied})
}

func (t *twin) reportOrder(c schema.OrderReport) {
	for i := range t.orders {
		o := &t.orders[i]
		p := o.Part(c.Node)
		if o.ID != c.Order || o.State == schema.OrderClosed || p == nil || p.State >= c.State || p.State == schema.PartFailed {
			continue
		}
		p.State, p.Cause = c.State, c.Cause
		if c.Text != "" {
			p.Text = c.Text
		}
		if c.State == schema.PartFrozen {
			p.Took = c.Took
		}
		count := func(s schema.PartState) (n int) {
			for _, p := range o.Parts {
				if p.State == s {
					n++
				}
			}
			return n
		}
		reasons := map[schema.ThawCause]schema.OrderReason{
			schema.ThawAsked: schema.OrderFailed, schema.ThawGuard: schema.OrderFailed, schema.ThawLocal: schema.OrderFailed, schema.ThawDeadline: schema.OrderDeadline, schema.ThawQuorum: schema.OrderQuorum, schema.ThawStopping: schema.OrderNodeLeft,
		}
		switch {
		case o.State == schema.OrderThawing:
			t.endOrder(o, 0, "", "")
		case c.State == schema.PartFailed:
			t.endOrder(o, schema.OrderFailed, p.Name, p.Text)
		case c.State == schema.PartThawed:
			text := map[schema.ThawCause]string{
				schema.ThawAsked: "it was thawed before the order had ended", schema.ThawGuard: "what guards the freeze was lost",
				schema.ThawLocal: "it was thawed on the host itself",
			}[c.Cause]
			t.endOrder(o, reasons[c.Cause], p.Name, text)
		case c.State == schema.PartFrozen && o.State == schema.OrderPreparing:
			t.endOrder(o, schema.OrderFailed, p.Name, "it has not waited for the others")
		case o.State == schema.OrderPreparing && count(schema.PartReady) == len(o.Parts):
			o.State, o.Went = schema.OrderFreezing, t.now
			t.tell(schema.EventOrderFreezing, *o)
		case c.State == schema.PartFrozen:
			if count(schema.PartFrozen) == 1 {
				o.First = t.now
			}
			if count(schema.PartFrozen) == len(o.Parts) {
				o.State, o.Frozen = schema.OrderFrozen, t.now
				t.tell(schema.EventOrderFrozen, *o)
			}
		}
	}
}

// end ends an order if it has not ended yet. It closes the order if all nodes are done
// with it.
func (t *twin) endOrder(o *schema.Order, reason schema.OrderReason, who, text string) {
	if o.State < schema.OrderThawing {
		o.State, o.Ended, o.Reason, o.Who, o.Text = schema.OrderThawing, t.now, reason, who, text
		t.tell(schema.EventOrderEnded, *o)
	}
	for _, p := range o.Parts {
		if p.State < schema.PartFailed {
			return
		}
	}
	o.State, o.Closed = schema.OrderClosed, t.now
	t.done = append(t.done, o.ID)
	t.tell(schema.EventOrderClosed, *o)
	for _, h := range t.holds {
		if o.ReleaseLock && h.Fence == o.Fence {
			t.drop(h, schema.CauseOrder, o.By)
		}
	}
}

// eachOpen calls f for every order that has not ended.
func (t *twin) eachOpen(f func(o *schema.Order)) {
	for i := range t.orders {
		if t.orders[i].State < schema.OrderThawing {
			f(&t.orders[i])
		}
	}
}

// dueOrders ends the orders whose deadline has passed.
func (t *twin) dueOrders() {
	t.eachOpen(func(o *schema.Order) {
		after := func(from, span schema.Millis) bool { return t.now > from+span }
		timed := o.Timeout != 0 && after(o.Went, o.Timeout)
		switch {
		case o.State == schema.OrderPreparing && after(o.Opened, 60_000):
			t.endOrder(o, schema.OrderFailed, "", orders.MissingParts(o, schema.PartReady, "not ready", 60_000))
		case o.State == schema.OrderPreparing:
		case timed:
			t.endOrder(o, schema.OrderDeadline, "", "")
		case o.State == schema.OrderFreezing && o.Within != 0 && after(o.Went, o.Within):
			t.endOrder(o, schema.OrderFailed, "", orders.MissingParts(o, schema.PartFrozen, "not done", o.Within))
		case o.State == schema.OrderFreezing && o.Within == 0 && after(o.Went, 60_000):
			t.endOrder(o, schema.OrderFailed, "", orders.MissingParts(o, schema.PartFrozen, "not frozen", 60_000))
		}
	})
}

// NodeLost ends the orders that need a node which is disconnected or gone.
func (t *twin) nodeLost(n schema.Node, reason schema.OrderReason) {
	for i := range t.orders {
		o := &t.orders[i]
		p := o.Part(n.Incarnation)
		gone := p != nil && reason == schema.OrderNodeGone && p.State < schema.PartFailed && o.State != schema.OrderClosed
		if gone {
			p.State, p.Cause = schema.PartThawed, schema.ThawGone
		}
		switch {
		case gone, p != nil && o.State < schema.OrderThawing:
			t.endOrder(o, reason, n.Name, "")
		case o.State < schema.OrderThawing && o.Requester == n.Incarnation && n.Incarnation != 0:
			t.endOrder(o, schema.OrderRequester, n.Name, "")
		}
	}
}

// NameLost ends the orders that need a node of this name.
func (t *twin) nameLost(name string, reason schema.OrderReason) {
	t.eachOpen(func(o *schema.Order) {
		if slices.ContainsFunc(o.Parts, func(p *schema.OrderPart) bool { return p.Name == name }) {
			t.endOrder(o, reason, name, "")
		}
	})
}

// HoldEnded ends the orders that belong to a hold that has ended.
func (t *twin) holdEnded(f schema.Fence) {
	t.eachOpen(func(o *schema.Order) {
		if o.Fence == f {
			t.endOrder(o, schema.OrderLock, "", "")
		}
	})
}

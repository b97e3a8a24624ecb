package fsm

import (
	"fmt"
	"slices"
	"strings"
)

// editOrder replaces an open order with a copy, and returns the copy. Orders are immutable once
// they are published, so the caller may change the copy only until an event or a snapshot refers to
// it.
func (m *Machine) editOrder(o *Order) *Order {
	updated := *o
	updated.Parts = slices.Clone(o.Parts)
	m.orders.open[slices.Index(m.orders.open, o)] = &updated
	return &updated
}

// orderReport applies a node's report. A report changes nothing if it is repeated, if it
// arrives after a later one, or if its order is closed.
func (m *Machine) orderReport(c OrderReport) Result {
	o := m.orders.find(c.Order)
	if o == nil {
		return Result{}
	}
	i := o.part(c.Node)
	if i < 0 || o.Parts[i].State.final() || c.State <= o.Parts[i].State {
		return Result{}
	}
	o = m.editOrder(o)
	p := *o.Parts[i]
	p.State, p.Cause = c.State, c.Cause
	if c.Text != "" {
		p.Text = c.Text
	}
	if c.State == PartFrozen {
		p.Took = c.Took
	}
	o.Parts[i] = &p
	m.advance(o, &p)
	m.grantWaiters()
	return Result{}
}

// advance updates the state of an order after the state of its part p has changed.
func (m *Machine) advance(o *Order, p *OrderPart) {
	switch {
	case o.IsOver():
		m.closeIfDone(o)
	case p.State == PartFailed:
		m.endOrder(o, OrderFailed, p.Name, p.Text)
	case p.State == PartThawed:
		reason, text := p.Cause.reason()
		m.endOrder(o, reason, p.Name, text)
	case p.State == PartFrozen && o.State == OrderPreparing:
		m.endOrder(o, OrderFailed, p.Name, "it has not waited for the others")
	case p.State == PartReady && o.all(PartReady, PartReady):
		o.State, o.Went = OrderFreezing, m.now
		m.orderEvent(EventOrderFreezing, o)
	case p.State == PartFrozen:
		if !slices.ContainsFunc(o.Parts, func(q *OrderPart) bool { return q != p && q.State == PartFrozen }) {
			o.First = m.now
		}
		if o.all(PartFrozen, PartFrozen) {
			o.State, o.Frozen = OrderFrozen, m.now
			m.orderEvent(EventOrderFrozen, o)
		}
	}
}

// reason returns Order.Reason and Order.Text for an order that ends because a node has thawed
// early, with cause c.
func (c ThawCause) reason() (OrderReason, string) {
	switch c {
	case ThawDeadline:
		return OrderDeadline, ""
	case ThawQuorum:
		return OrderQuorum, ""
	case ThawStopping:
		return OrderNodeLeft, ""
	case ThawGuard:
		return OrderFailed, "what guards the freeze was lost"
	case ThawLocal:
		return OrderFailed, "it was thawed on the host itself"
	}
	return OrderFailed, "it was thawed before the order had ended"
}

func (m *Machine) orderEnd(c OrderEnd) Result {
	o := m.orders.find(c.Order)
	switch {
	case o != nil:
		m.endOrder(m.editOrder(o), c.Reason, c.By, "")
		m.grantWaiters()
	case c.Order > m.orders.last:
		return refused(fmt.Sprintf("there is no order %d", c.Order))
	}
	return Result{Order: c.Order}
}

// endOrder ends an order, so that its nodes thaw. If the order has already ended, it keeps its
// first reason. o must be a copy made by editOrder.
func (m *Machine) endOrder(o *Order, reason OrderReason, who, text string) {
	if !o.IsOver() {
		o.State, o.Ended, o.Reason, o.Who, o.Text = OrderThawing, m.now, reason, who, text
		m.orders.ended[reason]++
		m.orderEvent(EventOrderEnded, o)
	}
	m.closeIfDone(o)
}

// closeIfDone closes an ended order if every node has thawed or failed, so that nothing is
// frozen any more.
func (m *Machine) closeIfDone(o *Order) {
	if !o.all(PartFailed, PartThawed) {
		return
	}
	// Change a copy, since earlier events point to o.
	done := *o
	done.State, done.Closed = OrderClosed, m.now
	i := slices.Index(m.orders.open, o)
	m.orders.open = slices.Delete(m.orders.open, i, i+1)
	m.orders.remember(&done)
	m.orderEvent(EventOrderClosed, &done)
	if done.ReleaseLock {
		if cl := m.holds.byKey.get(uint64(done.Fence)); cl != nil {
			m.endHold(cl, CauseOrder, done.By)
		}
	}
}

// remember keeps a closed order, and drops the oldest ones if there are too many.
func (l *orders) remember(o *Order) {
	l.closed = append(l.closed, o)
	n := 0
	for _, o := range l.closed {
		n += len(o.Parts)
	}
	for len(l.closed) > MaxClosed || n > maxClosedParts && len(l.closed) > 1 {
		n -= len(l.closed[0].Parts)
		l.closed[0] = nil
		l.closed = l.closed[1:]
	}
}

// eachOrder calls f(o) for each open order o where concerns(o) is true, lowest id first.
// f may end other orders.
func (m *Machine) eachOrder(concerns func(*Order) bool, f func(*Order)) {
	if !slices.ContainsFunc(m.orders.open, concerns) {
		return // nearly always
	}
	for _, o := range slices.Clone(m.orders.open) {
		if now := m.orders.find(o.ID); now != nil && concerns(now) {
			f(now)
		}
	}
}

// expireOrders ends the orders whose deadline has come, sorted by id.
func (m *Machine) expireOrders() {
	due := func(o *Order) bool {
		at, ok := o.Deadline()
		return ok && at <= m.now
	}
	m.eachOrder(due, func(o *Order) {
		reason, text := OrderDeadline, ""
		switch end, timed := expiry(o.Went, o.Timeout); {
		case o.State == OrderPreparing:
			reason, text = OrderFailed, o.missing(PartReady, "not ready", orderPrepare)
		case o.State == OrderFreezing && (!timed || end > m.now):
			what := "not frozen"
			if o.Within != 0 {
				what = "not done"
			}
			reason, text = OrderFailed, o.missing(PartFrozen, what, o.within())
		}
		m.endOrder(m.editOrder(o), reason, "", text)
	})
}

// missing lists the nodes that have not reached state in time, for example "not ready within 60 s:
// n1, n2, n3, 4 more".
func (o *Order) missing(state PartState, what string, within Millis) string {
	var list []string
	n := 0
	for _, p := range o.Parts {
		if p.State < state {
			if n++; n <= 3 {
				list = append(list, p.Name)
			}
		}
	}
	if n > len(list) {
		list = append(list, fmt.Sprintf("%d more", n-len(list)))
	}
	span := fmt.Sprintf("%d s", within/1000)
	if within%1000 != 0 {
		span = fmt.Sprintf("%d ms", within)
	}
	return fmt.Sprintf("%s within %s: %s", what, span, strings.Join(list, ", "))
}

// holdEnded ends the orders that belong to a hold that has ended.
func (m *Machine) holdEnded(f Fence) {
	under := func(o *Order) bool { return o.Fence == f && !o.IsOver() }
	m.eachOrder(under, func(o *Order) { m.endOrder(m.editOrder(o), OrderLock, "", "") })
}

// nodeLost ends the orders that need a node which is disconnected, or has gone. A disconnected node
// may still be frozen, so its part stays open until the node reports the thaw or is gone.
func (m *Machine) nodeLost(n Node, reason OrderReason) {
	gone := reason == OrderNodeGone
	needs := func(o *Order) bool {
		p := o.Part(n.Incarnation)
		abandonsPart := p != nil && gone && !p.State.final()
		involved := p != nil || o.Requester == n.Incarnation
		return abandonsPart || involved && !o.IsOver()
	}
	m.eachOrder(needs, func(o *Order) {
		o = m.editOrder(o)
		i := o.part(n.Incarnation)
		if i < 0 {
			m.endOrder(o, OrderRequester, n.Name, "")
			return
		}
		if gone && !o.Parts[i].State.final() {
			p := *o.Parts[i]
			p.State, p.Cause = PartThawed, ThawGone
			o.Parts[i] = &p
		}
		m.endOrder(o, reason, n.Name, "")
	})
}

// nameLost ends the orders that need a node with this name. The node was removed, or a new
// incarnation has joined with its name.
func (m *Machine) nameLost(name string, reason OrderReason) {
	needs := func(o *Order) bool {
		return !o.IsOver() && slices.ContainsFunc(o.Parts, func(p *OrderPart) bool { return p.Name == name })
	}
	m.eachOrder(needs, func(o *Order) { m.endOrder(m.editOrder(o), reason, name, "") })
}

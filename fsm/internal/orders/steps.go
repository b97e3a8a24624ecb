package orders

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
)

// edit replaces an open order with a copy, and returns the copy. Orders are immutable once
// they are published, so the caller may change the copy only until an event or a snapshot refers to
// it.
func (k *Txn) edit(o *schema.Order) *schema.Order {
	updated := *o
	updated.Parts = slices.Clone(o.Parts)
	k.orders.Open[slices.Index(k.orders.Open, o)] = &updated
	return &updated
}

// Report applies a node's report. A report changes nothing if it is repeated, if it
// arrives after a later one, or if its order is closed.
func (k *Txn) Report(c schema.OrderReport) (changed bool) {
	o := k.orders.find(c.Order)
	if o == nil {
		return false
	}
	i := o.PartIndex(c.Node)
	if i < 0 || isFinal(o.Parts[i].State) || c.State <= o.Parts[i].State {
		return false
	}
	o = k.edit(o)
	p := *o.Parts[i]
	p.State, p.Cause = c.State, c.Cause
	if c.Text != "" {
		p.Text = c.Text
	}
	if c.State == schema.PartFrozen {
		p.Took = c.Took
	}
	o.Parts[i] = &p
	k.advance(o, &p)
	return true
}

// advance updates the state of an order after the state of its part p has changed.
func (k *Txn) advance(o *schema.Order, p *schema.OrderPart) {
	switch {
	case o.IsOver():
		k.closeIfDone(o)
	case p.State == schema.PartFailed:
		k.end(o, schema.OrderFailed, p.Name, p.Text)
	case p.State == schema.PartThawed:
		reason, text := reasonOf(p.Cause)
		k.end(o, reason, p.Name, text)
	case p.State == schema.PartFrozen && o.State == schema.OrderPreparing:
		k.end(o, schema.OrderFailed, p.Name, "it has not waited for the others")
	case p.State == schema.PartReady && allPartsAre(o, schema.PartReady, schema.PartReady):
		o.State, o.Went = schema.OrderFreezing, k.now
		k.emit(schema.EventOrderFreezing, o)
	case p.State == schema.PartFrozen:
		if !slices.ContainsFunc(o.Parts, func(q *schema.OrderPart) bool { return q != p && q.State == schema.PartFrozen }) {
			o.First = k.now
		}
		if allPartsAre(o, schema.PartFrozen, schema.PartFrozen) {
			o.State, o.Frozen = schema.OrderFrozen, k.now
			k.emit(schema.EventOrderFrozen, o)
		}
	}
}

// reasonOf returns Order.Reason and Order.Text for an order that ends because a node has thawed
// early, with cause c.
func reasonOf(c schema.ThawCause) (schema.OrderReason, string) {
	switch c {
	case schema.ThawDeadline:
		return schema.OrderDeadline, ""
	case schema.ThawQuorum:
		return schema.OrderQuorum, ""
	case schema.ThawStopping:
		return schema.OrderNodeLeft, ""
	case schema.ThawGuard:
		return schema.OrderFailed, "what guards the freeze was lost"
	case schema.ThawLocal:
		return schema.OrderFailed, "it was thawed on the host itself"
	}
	return schema.OrderFailed, "it was thawed before the order had ended"
}

// End ends an order for a user. It also reports whether the order was still open.
func (k *Txn) End(c schema.OrderEnd) (_ schema.Result, wasOpen bool) {
	o := k.orders.find(c.Order)
	switch {
	case o != nil:
		k.end(k.edit(o), c.Reason, c.By, "")
	case c.Order > k.orders.Last:
		return schema.Refusal(fmt.Sprintf("there is no order %d", c.Order)), false
	}
	return schema.Result{Order: c.Order}, o != nil
}

// end ends an order, so that its nodes thaw. If the order has already ended, it keeps its
// first reason. o must be a copy made by edit.
func (k *Txn) end(o *schema.Order, reason schema.OrderReason, who, text string) {
	if !o.IsOver() {
		o.State, o.Ended, o.Reason, o.Who, o.Text = schema.OrderThawing, k.now, reason, who, text
		k.orders.Ended[reason]++
		k.emit(schema.EventOrderEnded, o)
	}
	k.closeIfDone(o)
}

// closeIfDone closes an ended order if every node has thawed or failed, so that nothing is
// frozen any more.
func (k *Txn) closeIfDone(o *schema.Order) {
	if !allPartsAre(o, schema.PartFailed, schema.PartThawed) {
		return
	}
	// Change a copy, since earlier events point to o.
	done := *o
	done.State, done.Closed = schema.OrderClosed, k.now
	i := slices.Index(k.orders.Open, o)
	k.orders.Open = slices.Delete(k.orders.Open, i, i+1)
	k.orders.remember(&done)
	k.emit(schema.EventOrderClosed, &done)
	if done.ReleaseLock {
		k.table.EndHold(done.Fence, done.By)
	}
}

// remember keeps a closed order, and drops the oldest ones if there are too many.
func (l *Book) remember(o *schema.Order) {
	l.Closed = append(l.Closed, o)
	n := 0
	for _, o := range l.Closed {
		n += len(o.Parts)
	}
	for len(l.Closed) > schema.MaxClosed || n > schema.MaxClosedParts && len(l.Closed) > 1 {
		n -= len(l.Closed[0].Parts)
		l.Closed[0] = nil
		l.Closed = l.Closed[1:]
	}
}

// each calls f(o) for each open order o where concerns(o) is true, lowest id first.
// f may end other orders.
func (k *Txn) each(concerns func(*schema.Order) bool, f func(*schema.Order)) {
	if !slices.ContainsFunc(k.orders.Open, concerns) {
		return // nearly always
	}
	for _, o := range slices.Clone(k.orders.Open) {
		if now := k.orders.find(o.ID); now != nil && concerns(now) {
			f(now)
		}
	}
}

// Expire ends the orders whose deadline has come, sorted by id.
func (k *Txn) Expire() {
	due := func(o *schema.Order) bool {
		at, ok := o.Deadline()
		return ok && at <= k.now
	}
	k.each(due, func(o *schema.Order) {
		reason, text := schema.OrderDeadline, ""
		switch end, timed := schema.Expiry(o.Went, o.Timeout); {
		case o.State == schema.OrderPreparing:
			reason, text = schema.OrderFailed, MissingParts(o, schema.PartReady, "not ready", schema.OrderPrepare)
		case o.State == schema.OrderFreezing && (!timed || end > k.now):
			what := "not frozen"
			if o.Within != 0 {
				what = "not done"
			}
			reason, text = schema.OrderFailed, MissingParts(o, schema.PartFrozen, what, o.FreezeTime())
		}
		k.end(k.edit(o), reason, "", text)
	})
}

// MissingParts lists the nodes that have not reached state in time, for example "not ready within 60 s:
// n1, n2, n3, 4 more".
func MissingParts(o *schema.Order, state schema.PartState, what string, within schema.Millis) string {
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

// HoldEnded ends the orders that belong to a hold that has ended.
func (k *Txn) HoldEnded(f schema.Fence) {
	under := func(o *schema.Order) bool { return o.Fence == f && !o.IsOver() }
	k.each(under, func(o *schema.Order) { k.end(k.edit(o), schema.OrderLock, "", "") })
}

// NodeLost ends the orders that need a node which is disconnected, or has gone. A disconnected node
// may still be frozen, so its part stays open until the node reports the thaw or is gone.
func (k *Txn) NodeLost(n schema.Node, reason schema.OrderReason) {
	gone := reason == schema.OrderNodeGone
	needs := func(o *schema.Order) bool {
		p := o.Part(n.Incarnation)
		abandonsPart := p != nil && gone && !isFinal(p.State)
		involved := p != nil || o.Requester == n.Incarnation
		return abandonsPart || involved && !o.IsOver()
	}
	k.each(needs, func(o *schema.Order) {
		o = k.edit(o)
		i := o.PartIndex(n.Incarnation)
		if i < 0 {
			k.end(o, schema.OrderRequester, n.Name, "")
			return
		}
		if gone && !isFinal(o.Parts[i].State) {
			p := *o.Parts[i]
			p.State, p.Cause = schema.PartThawed, schema.ThawGone
			o.Parts[i] = &p
		}
		k.end(o, reason, n.Name, "")
	})
}

// NameLost ends the orders that need a node with this name. The node was removed, or a new
// incarnation has joined with its name.
func (k *Txn) NameLost(name string, reason schema.OrderReason) {
	needs := func(o *schema.Order) bool {
		return !o.IsOver() && slices.ContainsFunc(o.Parts, func(p *schema.OrderPart) bool { return p.Name == name })
	}
	k.each(needs, func(o *schema.Order) { k.end(k.edit(o), reason, name, "") })
}

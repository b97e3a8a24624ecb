package fsm

import "encoding/binary"

// Lower bounds for the size of an encoded OrderPart and Order, in bytes.
const (
	leastPart  = 6
	leastOrder = 35
)

// Flags of orders. An unknown flag is [ErrNewer], and is never ignored. For example, a server that
// ignored orderWithin would end the order at a different time than the other servers.
const (
	orderRelease = 1 << iota
	orderAttached
	orderAll
	orderWithin // the flags are followed by Within, the time limit for freezing
)

// blob reads a length and that many arbitrary bytes. It returns a copy, or nil for length 0.
func (r *reader) blob(bound int, what string) []byte {
	return append([]byte(nil), r.bytes(r.count(bound, 1, what))...)
}

func (r *reader) flags(known byte) byte {
	v := r.byte()
	if unknown := v &^ known; unknown != 0 {
		r.failNewer("flags %#x are not known here", unknown)
	}
	return v
}

// appendOrderFlags writes the flags. Unless within is 0, it adds the flag orderWithin, and then writes within.
func appendOrderFlags(b []byte, flags byte, within Millis) []byte {
	if within == 0 {
		return append(b, flags)
	}
	return appendUvarints(append(b, flags|orderWithin), within)
}

func (r *reader) within(flags byte) Millis {
	if flags&orderWithin == 0 {
		return 0
	}
	t := r.orderTime()
	if t == 0 {
		r.fail("an order whose time limit for freezing is 0")
	}
	return t
}

func appendOrder(b []byte, o *Order) []byte {
	b = binary.AppendUvarint(b, uint64(o.ID))
	b = append(b, o.Nonce[:]...)
	b = appendString(b, o.By)
	b = appendString(b, o.Action)
	b = appendString(b, o.Spec)
	b = appendUvarints(b, uint64(o.Timeout), uint64(o.Requester), uint64(o.Fence))
	b = appendOrderFlags(b, flagIf(o.ReleaseLock, orderRelease), o.Within)
	b = append(b, byte(o.State), byte(o.Reason))
	b = appendString(b, o.Who)
	b = appendString(b, o.Text)
	b = appendUvarints(b, o.Opened, o.Went, o.First, o.Frozen, o.Ended, o.Closed)
	b = binary.AppendUvarint(b, uint64(len(o.Parts)))
	for _, p := range o.Parts {
		b = binary.AppendUvarint(b, uint64(p.Node))
		b = appendString(b, p.Name)
		b = append(b, byte(p.State), byte(p.Cause))
		b = appendString(b, p.Text)
		b = binary.AppendUvarint(b, uint64(p.Took))
	}
	return b
}

// orderTime reads a time span of an order. The span is at most MaxOrderTimeout, so that no
// clock and no time unit can overflow.
func (r *reader) orderTime() Millis {
	t := r.millis()
	if t > MaxOrderTimeout {
		r.fail("an order with a time span of %d ms", t)
	}
	return t
}

func (r *reader) order() *Order {
	o := &Order{ID: OrderID(r.uvarint())}
	copy(o.Nonce[:], r.bytes(len(o.Nonce)))
	o.By = r.text(MaxOwner, "user name")
	o.Action = r.text(MaxOrderAction, "action")
	o.Spec = r.blob(MaxOrderSpec, "spec")
	o.Timeout, o.Requester, o.Fence = r.orderTime(), Incarnation(r.uvarint()), Fence(r.uvarint())
	flags := r.flags(orderRelease | orderWithin)
	o.ReleaseLock, o.Within = flags&orderRelease != 0, r.within(flags)
	o.State, o.Reason = OrderState(r.byte()), OrderReason(r.byte())
	if o.State > OrderClosed || o.Reason > OrderLock {
		r.fail("an order with an unknown state %d or reason %d", o.State, o.Reason)
	}
	o.Who = r.text(MaxOwner, "user name")
	o.Text = r.text(MaxOrderText, "report")
	for _, at := range [...]*Millis{&o.Opened, &o.Went, &o.First, &o.Frozen, &o.Ended, &o.Closed} {
		*at = r.millis()
	}
	for range r.count(maxOpenParts, leastPart, "parts") {
		p := &OrderPart{
			Node: Incarnation(r.uvarint()), Name: r.text(MaxHost, "node name"),
			State: PartState(r.byte()), Cause: ThawCause(r.byte()),
			Text: r.text(MaxOrderText, "report"), Took: r.orderTime(),
		}
		if p.State > PartThawed || p.Cause > ThawLocal {
			r.fail("a part of an order with an unknown state %d or cause %d", p.State, p.Cause)
		}
		if r.err != nil {
			break
		}
		o.Parts = append(o.Parts, p)
	}
	return o
}

// appendEnded writes the number of ended orders for each reason. It omits trailing zeros.
func appendEnded(b []byte, e OrdersEnded) []byte {
	n := len(e)
	for n > 0 && e[n-1] == 0 {
		n--
	}
	return appendNumbers(b, e[:n])
}

// orders reads the last section of a snapshot: the open and the closed orders. The section is
// missing if there never was an order. It begins with two zero bytes, which tell it from the optional
// sections before it.
func (r *reader) orders(m *Machine) {
	if r.err != nil || len(r.b) == 0 {
		return
	}
	a, b := r.byte(), r.byte()
	if a|b != 0 {
		r.fail("unknown data after the list of removed servers")
	}
	m.orders.last = OrderID(r.uvarint())
	if r.err == nil && m.orders.last == 0 {
		r.fail("a list of orders, although there never was an order")
	}
	n := r.upTo(uint64(len(m.orders.ended)), "reasons")
	for i := range n {
		m.orders.ended[i] = r.uvarint()
	}
	if r.err == nil && n > 0 && m.orders.ended[n-1] == 0 {
		r.fail("the counts of ended orders end with a zero")
	}
	m.orders.open = r.orderList(MaxOpenOrders)
	m.orders.closed = r.orderList(MaxClosed)
}

func (r *reader) orderList(bound int) (list []*Order) {
	for range r.count(bound, leastOrder, "orders") {
		o := r.order()
		if r.err != nil {
			return nil
		}
		list = append(list, o)
	}
	return list
}

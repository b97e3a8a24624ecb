package schema

import (
	"encoding/binary"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

// Lower bounds for the size of an encoded OrderPart and Order, in bytes.
const (
	leastPart  = 6
	leastOrder = 35
)

// Flags of orders. An unknown flag is [wire.ErrNewer], and is never ignored. For example, a server that
// ignored orderWithin would end the order at a different time than the other servers.
const (
	orderRelease = 1 << iota
	orderAttached
	orderAll
	orderWithin // the flags are followed by Within, the time limit for freezing
)

// appendOrderFlags writes the flags. Unless within is 0, it adds the flag orderWithin, and then writes within.
func appendOrderFlags(b []byte, flags byte, within Millis) []byte {
	if within == 0 {
		return append(b, flags)
	}
	return wire.AppendUvarints(append(b, flags|orderWithin), within)
}

func readWithin(r *wire.Reader, flags byte) Millis {
	if flags&orderWithin == 0 {
		return 0
	}
	t := readOrderTime(r)
	if t == 0 {
		r.Fail("an order whose time limit for freezing is 0")
	}
	return t
}

// AppendOrder writes an order with its parts.
func AppendOrder(b []byte, o *Order) []byte {
	b = binary.AppendUvarint(b, uint64(o.ID))
	b = append(b, o.Nonce[:]...)
	b = wire.AppendString(b, o.By)
	b = wire.AppendString(b, o.Action)
	b = wire.AppendString(b, o.Spec)
	b = wire.AppendUvarints(b, uint64(o.Timeout), uint64(o.Requester), uint64(o.Fence))
	b = appendOrderFlags(b, wire.FlagIf(o.ReleaseLock, orderRelease), o.Within)
	b = append(b, byte(o.State), byte(o.Reason))
	b = wire.AppendString(b, o.Who)
	b = wire.AppendString(b, o.Text)
	b = wire.AppendUvarints(b, o.Opened, o.Went, o.First, o.Frozen, o.Ended, o.Closed)
	b = binary.AppendUvarint(b, uint64(len(o.Parts)))
	for _, p := range o.Parts {
		b = binary.AppendUvarint(b, uint64(p.Node))
		b = wire.AppendString(b, p.Name)
		b = append(b, byte(p.State), byte(p.Cause))
		b = wire.AppendString(b, p.Text)
		b = binary.AppendUvarint(b, uint64(p.Took))
	}
	return b
}

// readOrderTime reads a time span of an order. The span is at most MaxOrderTimeout, so that no
// clock and no time unit can overflow.
func readOrderTime(r *wire.Reader) Millis {
	t := ReadMillis(r)
	if t > MaxOrderTimeout {
		r.Fail("an order with a time span of %d ms", t)
	}
	return t
}

func readOrder(r *wire.Reader) *Order {
	o := &Order{ID: OrderID(r.Uvarint())}
	copy(o.Nonce[:], r.Bytes(len(o.Nonce)))
	o.By = r.Text(MaxOwner, "user name")
	o.Action = r.Text(MaxOrderAction, "action")
	o.Spec = r.Blob(MaxOrderSpec, "spec")
	o.Timeout, o.Requester, o.Fence = readOrderTime(r), Incarnation(r.Uvarint()), Fence(r.Uvarint())
	flags := r.Flags(orderRelease | orderWithin)
	o.ReleaseLock, o.Within = flags&orderRelease != 0, readWithin(r, flags)
	o.State, o.Reason = OrderState(r.Byte()), OrderReason(r.Byte())
	if o.State > OrderClosed || o.Reason > OrderLock {
		r.Fail("an order with an unknown state %d or reason %d", o.State, o.Reason)
	}
	o.Who = r.Text(MaxOwner, "user name")
	o.Text = r.Text(MaxOrderText, "report")
	for _, at := range [...]*Millis{&o.Opened, &o.Went, &o.First, &o.Frozen, &o.Ended, &o.Closed} {
		*at = ReadMillis(r)
	}
	for range r.Count(MaxOpenParts, leastPart, "parts") {
		p := &OrderPart{
			Node: Incarnation(r.Uvarint()), Name: r.Text(MaxHost, "node name"),
			State: PartState(r.Byte()), Cause: ThawCause(r.Byte()),
			Text: r.Text(MaxOrderText, "report"), Took: readOrderTime(r),
		}
		if p.State > PartThawed || p.Cause > ThawLocal {
			r.Fail("a part of an order with an unknown state %d or cause %d", p.State, p.Cause)
		}
		if r.Err != nil {
			break
		}
		o.Parts = append(o.Parts, p)
	}
	return o
}

// AppendEnded writes the number of ended orders for each reason. It omits trailing zeros.
func AppendEnded(b []byte, e OrdersEnded) []byte {
	n := len(e)
	for n > 0 && e[n-1] == 0 {
		n--
	}
	return wire.AppendNumbers(b, e[:n])
}

// ReadOrderList reads a count of at most bound, and that many results of [AppendOrder].
func ReadOrderList(r *wire.Reader, bound int) (list []*Order) {
	for range r.Count(bound, leastOrder, "orders") {
		o := readOrder(r)
		if r.Err != nil {
			return nil
		}
		list = append(list, o)
	}
	return list
}

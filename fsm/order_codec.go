package fsm

import (
	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// readOrders reads the last section of a snapshot: the open and the closed orders. The section is
// missing if there never was an order. It begins with two zero bytes, which tell it from the optional
// sections before it.
func readOrders(r *wire.Reader, m *Machine) {
	if r.Err != nil || len(r.Rest) == 0 {
		return
	}
	a, b := r.Byte(), r.Byte()
	if a|b != 0 {
		r.Fail("unknown data after the list of removed servers")
	}
	m.orders.last = schema.OrderID(r.Uvarint())
	if r.Err == nil && m.orders.last == 0 {
		r.Fail("a list of orders, although there never was an order")
	}
	n := r.UpTo(uint64(len(m.orders.ended)), "reasons")
	for i := range n {
		m.orders.ended[i] = r.Uvarint()
	}
	if r.Err == nil && n > 0 && m.orders.ended[n-1] == 0 {
		r.Fail("the counts of ended orders end with a zero")
	}
	m.orders.open = schema.ReadOrderList(r, schema.MaxOpenOrders)
	m.orders.closed = schema.ReadOrderList(r, schema.MaxClosed)
}

package fsm

import (
	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// read reads the last section of a snapshot: the open and the closed orders. The section is
// missing if there never was an order. It begins with two zero bytes, which tell it from the optional
// sections before it.
func (l *orders) read(r *wire.Reader) {
	if r.Err != nil || len(r.Rest) == 0 {
		return
	}
	a, b := r.Byte(), r.Byte()
	if a|b != 0 {
		r.Fail("unknown data after the list of removed servers")
	}
	l.last = schema.OrderID(r.Uvarint())
	if r.Err == nil && l.last == 0 {
		r.Fail("a list of orders, although there never was an order")
	}
	n := r.UpTo(uint64(len(l.ended)), "reasons")
	for i := range n {
		l.ended[i] = r.Uvarint()
	}
	if r.Err == nil && n > 0 && l.ended[n-1] == 0 {
		r.Fail("the counts of ended orders end with a zero")
	}
	l.open = schema.ReadOrderList(r, schema.MaxOpenOrders)
	l.closed = schema.ReadOrderList(r, schema.MaxClosed)
}

// write encodes the orders for a snapshot.
func (l *orders) write(w *wire.ChunkWriter) {
	if l.last > 0 {
		w.Buffer = wire.AppendUvarints(append(w.Buffer, 0, 0), l.last)
		w.Buffer = schema.AppendEnded(w.Buffer, l.ended)
		wire.WriteList(w, l.open, schema.AppendOrder)
		wire.WriteList(w, l.closed, schema.AppendOrder)
	}
}

package orders

import (
	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Read reads the last section of a snapshot: the open and the closed orders. The section is
// missing if there never was an order. It begins with two zero bytes, which tell it from the optional
// sections before it.
func (l *Book) Read(r *wire.Reader) {
	if r.Err != nil || len(r.Rest) == 0 {
		return
	}
	a, b := r.Byte(), r.Byte()
	if a|b != 0 {
		r.Fail("unknown data after the list of removed servers")
	}
	l.Last = schema.OrderID(r.Uvarint())
	if r.Err == nil && l.Last == 0 {
		r.Fail("a list of orders, although there never was an order")
	}
	n := r.UpTo(uint64(len(l.Ended)), "reasons")
	for i := range n {
		l.Ended[i] = r.Uvarint()
	}
	if r.Err == nil && n > 0 && l.Ended[n-1] == 0 {
		r.Fail("the counts of ended orders end with a zero")
	}
	l.Open = schema.ReadOrderList(r, schema.MaxOpenOrders)
	l.Closed = schema.ReadOrderList(r, schema.MaxClosed)
}

// Write encodes the orders for a snapshot.
func (l *Book) Write(w *wire.ChunkWriter) {
	if l.Last > 0 {
		w.Buffer = wire.AppendUvarints(append(w.Buffer, 0, 0), l.Last)
		w.Buffer = schema.AppendEnded(w.Buffer, l.Ended)
		wire.WriteList(w, l.Open, schema.AppendOrder)
		wire.WriteList(w, l.Closed, schema.AppendOrder)
	}
}

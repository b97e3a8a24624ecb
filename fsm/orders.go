package fsm

import (
	"github.com/lockerd/lockerd/fsm/internal/orders"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file connects the table with the orders, whose rules are in package orders.

// Orders returns the open orders, sorted by id, and the remembered closed orders, by closing time.
func (m *View) Orders() (open, closed []*schema.Order) {
	all := m.orders.Clone()
	return all.Open, all.Closed
}

// Order returns an order, or nil if its id is unknown or forgotten.
func (m *View) Order(id schema.OrderID) *schema.Order { return m.orders.Get(id) }

func (m *Machine) orderTxn() *orders.Txn { return m.orders.At(m.now, tableForOrders{m}) }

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
	changed := m.orderTxn().Report(c)
	if changed {
		m.grantWaiters()
	}
	return schema.Result{}
}

func (m *Machine) endOrder(c schema.OrderEnd) schema.Result {
	result, wasOpen := m.orderTxn().End(c)
	if wasOpen {
		m.grantWaiters()
	}
	return result
}

func (m checker) checkOrders() error { return m.orderTxn().Check(m.floor != 0) }

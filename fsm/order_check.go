package fsm

func (m checker) checkOrders() error { return m.orderClerk().Check(m.floor != 0) }

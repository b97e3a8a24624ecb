package fsm

func (m *Machine) checkOrders() error { return m.orderClerk().Check(m.floor != 0) }

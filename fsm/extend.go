package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) extend(c schema.Extend) schema.Result {
	r := m.reserve(c.Pass, nil)
	if r.Code != schema.Done {
		return r
	}
	cl := m.ticketHolder(c.Pass)
	h := *cl.hold
	if !h.IsReserved() {
		return refused("only a reservation can be extended")
	}
	h.Limit = m.now - h.Granted + c.For
	if reason := m.extensionBeyondMaxHold(cl.hold, h.Limit); reason != "" {
		return refused(reason)
	}
	m.replaceHold(cl, &h)
	m.events = append(m.events, m.holdEvent(schema.EventRenewed, &h))
	return r
}

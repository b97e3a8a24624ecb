package fsm

import "errors"

// Extend is a [Reserve] that also sets a new end: the reservation lasts for this time from now on. The
// new end may be earlier than the old one. Extend needs format 7.
type Extend struct {
	Pass Pass
	For  Millis
}

func (Extend) kind() byte { return kindExtend }

func (c Extend) validate() error {
	if c.For == 0 || c.For > maxTime {
		return errors.New("the new time of the reservation is 0, or too long")
	}
	return c.Pass.validate()
}

func (m *Machine) extend(c Extend) Result {
	r := m.reserve(c.Pass, nil)
	if r.Code != Done {
		return r
	}
	cl := m.ticketHolder(c.Pass)
	h := *cl.hold
	if !h.reserved() {
		return refused("only a reservation can be extended")
	}
	h.Limit = m.now - h.Granted + c.For
	if reason := m.extensionBeyondMaxHold(cl.hold, h.Limit); reason != "" {
		return refused(reason)
	}
	m.replaceHold(cl, &h)
	m.events = append(m.events, m.holdEvent(EventRenewed, &h))
	return r
}

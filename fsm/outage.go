package fsm

import (
	"fmt"
	"slices"
)

// NodeReturned says that the proposing node has been without a leader for longer than an election
// takes. So its clients were out of contact until now. It needs [FormatOutages].
type NodeReturned struct{}

func (NodeReturned) isCommand() {}

func (m *Machine) nodeReturned(n Incarnation) {
	if s := m.session(n); s != nil {
		s.node.Returned = m.now
		for _, c := range s.claims() {
			m.markReturned(c)
		}
	}
}

func (m *Machine) markReturned(c *claim) {
	w := *c.wait
	w.Returned = m.now
	m.replaceWait(c, &w)
}

// lastReturn returns Wait.Returned for a new request.
func (m *Machine) lastReturn(ask Ask, returnsNow bool) Millis {
	if returnsNow && m.format >= FormatOutages {
		return m.now
	}
	if s := m.session(ask.Node); s != nil {
		return s.node.Returned
	}
	return 0
}

// noteMissedFailovers is called before waiters of disconnected nodes return to their queues. A waiter
// that was away when a holder's time ran out counts as out of contact, however briefly.
func (m *Machine) noteMissedFailovers(claims ...*claim) {
	if m.format < FormatOutages {
		return
	}
	for _, c := range claims {
		if slices.ContainsFunc(c.seats(), func(s seat) bool { return s.lock.contacts[ContactUnwanted] > 0 }) {
			m.markReturned(c)
		}
	}
	for _, c := range claims {
		m.respiteUnwanted(c.wait)
	}
}

// firstReturn returns since when some waiter for a hold has been in contact. It is 0 if there is no
// waiter, or if one has been in contact since the last renewal.
func (c *claim) firstReturn() (first Millis) {
	for _, held := range c.seats() {
		switch at := held.lock.queue.firstReturn(); {
		case held.lock.queue.n == 0:
		case at <= c.hold.Renewed:
			return 0
		case first == 0 || at < first:
			first = at
		}
	}
	return first
}

// deservesRespite reports whether a request that returned at this time is too recent a witness of the
// holder's silence.
func (m *Machine) deservesRespite(h *Hold, returned Millis) bool {
	return returned > h.Renewed && m.now-returned <= h.Failover && h.Ending == nil
}

// respite counts a hold's Failover from the return of a request.
func (m *Machine) respite(c *claim, returned Millis) {
	h := *c.hold
	h.refresh(returned)
	if late, _ := h.contactDeadline(); late > m.now {
		m.replaceHold(c, &h)
	} else {
		m.setContact(c, ContactWanted, max(h.Failover-(m.now-returned), h.headStart()))
	}
}

// respiteUnwanted gives respite to the unwanted holders of a request's locks. It cannot wait for the
// end of their head start, because the request may be gone by then.
func (m *Machine) respiteUnwanted(w *Wait) {
	if w.Returned == 0 || m.drained(w.Request.Process) {
		return
	}
	for _, name := range w.Request.Locks {
		l := m.locks[name]
		if l == nil {
			continue
		}
		for s := l.holders.head; s != nil && l.contacts[ContactUnwanted] > 0; s = s.next {
			if h := s.claim.hold; h.Contact == ContactUnwanted && m.deservesRespite(h, w.Returned) {
				m.respite(s.claim, w.Returned)
			}
		}
	}
}

func (m *Machine) checkReturns() error {
	var last Millis
	for _, s := range m.sessions {
		last = max(last, s.node.Returned)
	}
	for _, c := range m.waits.claims {
		last = max(last, c.wait.Returned)
	}
	if last > m.now || last != 0 && m.format < FormatOutages {
		return fmt.Errorf("I23: a waiter or a node has returned in the future, or in a table of format %d", m.format)
	}
	return nil
}

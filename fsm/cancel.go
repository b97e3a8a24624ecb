package fsm

import (
	"errors"
	"fmt"
)

// Cancel ends waiters with CauseCancelled, in one step. It skips tickets that no longer wait, and
// Result.Tickets has the others. The table remembers the cancellation with the claimant's turn, so a
// client that has missed it cannot queue again: see [Cancelled]. Cancel needs format 7.
type Cancel struct {
	Tickets []Ticket
	By      string
}

func (Cancel) kind() byte { return kindCancel }

func (c Cancel) validate() error {
	switch {
	case len(c.Tickets) > MaxNamed:
		return fmt.Errorf("more than %d waiters", MaxNamed)
	case c.By == "":
		return errors.New("a cancellation needs the name of its user")
	}
	return checkText("user name", c.By, MaxOwner)
}

func (m *Machine) cancel(c Cancel) (r Result) {
	for _, t := range c.Tickets {
		if cl := m.waits.byKey.get(uint64(t)); cl != nil {
			m.turns.note(turn{who: cl.claimant(), cancelled: cl.ask(), cancelledBy: c.By, at: m.now})
			m.dismiss(cl.wait, CauseCancelled, c.By)
			r.Tickets = append(r.Tickets, t)
		}
	}
	m.grantWaiters()
	return r
}

// CancelledBy returns the user whose [Cancel] has ended the waiter of a request, or "".
func (m *Machine) CancelledBy(ask Ask, owner string, id RequestID) string {
	if v, _ := m.turns.get(claimant{owner, id}); v.cancelled == ask {
		return v.cancelledBy
	}
	return ""
}

// retryCancelledBy is CancelledBy for a retry. Without an ID and a Turn, a request always counts as new.
func (m *Machine) retryCancelledBy(a *Acquire) string {
	if a.Turn == 0 || a.ID == (RequestID{}) {
		return ""
	}
	v, _ := m.turns.get(claimant{a.Owner, a.ID})
	return v.cancelledBy
}

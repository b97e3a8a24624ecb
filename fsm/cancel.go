package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) cancel(c schema.Cancel) (r schema.Result) {
	for _, t := range c.Tickets {
		if cl := m.waits.byKey.get(uint64(t)); cl != nil {
			m.turns.note(turn{who: cl.claimant(), cancelled: cl.ask(), cancelledBy: c.By, at: m.now})
			m.dismiss(cl.wait, schema.CauseCancelled, c.By)
			r.Tickets = append(r.Tickets, t)
		}
	}
	m.grantWaiters()
	return r
}

// CancelledBy returns the user whose [schema.Cancel] has ended the waiter of a request, or "".
func (m *View) CancelledBy(ask schema.Ask, owner string, id schema.RequestID) string {
	if v, _ := m.turns.get(claimant{owner, id}); v.cancelled == ask {
		return v.cancelledBy
	}
	return ""
}

// retryCancelledBy is CancelledBy for a retry. Without an ID and a Turn, a request always counts as new.
func (m *Machine) retryCancelledBy(a *schema.Acquire) string {
	if a.Turn == 0 || a.ID == (schema.RequestID{}) {
		return ""
	}
	v, _ := m.turns.get(claimant{a.Owner, a.ID})
	return v.cancelledBy
}

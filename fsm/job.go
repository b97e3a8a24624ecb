package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) giveUp(c schema.GiveUp) schema.Result {
	if m.format < schema.FormatResults {
		return schema.Result{}
	}
	result := schema.Result{Code: schema.NotHeld}
	cl := m.asks.get(c.Ask)
	if cl != nil && cl.wait != nil {
		result, c.Waited = schema.Result{}, cl.wait.Waited(m.ago(0))
		m.endWait(cl, schema.EventWithdrawn, schema.CauseUndelivered)
		m.events[len(m.events)-1].GaveUp = true
	}
	m.jobClerk().NoteGiveUp(&c)
	m.grantWaiters()
	return result
}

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
	m.jobClerk().noteGiveUp(&c)
	m.grantWaiters()
	return result
}

// noteGiveUp opens a failure for a wait without a Call that has given up.
func (k *jobClerk) noteGiveUp(c *schema.GiveUp) {
	run := &JobRun{Owner: c.Owner, Host: c.Host, Ended: k.unix, Waited: c.Waited, Cause: schema.CauseUndelivered, Job: c.Job}
	for _, lock := range c.Locks {
		k.noteResult(schema.JobID{Lock: lock, User: c.User, Program: c.Program, Digest: c.Job.Digest}, run, c.Once)
	}
	k.trimResults()
}

package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// HandoverTime returns the Unix time at which FormatResults began, for as long as the table may lack open failures
// of the runs that had ended by then. Otherwise it returns 0.
func (m *View) HandoverTime() schema.Millis { return m.results.HandoverTime() }

// beginResults hands the last run of each lock to the results. A backup has no history, so this is all that it keeps.
func (m *Machine) beginResults() {
	var last []schema.EarlierFailure
	for _, h := range m.histories.All() {
		if len(h.Runs) == 0 {
			continue
		}
		r := h.Runs[len(h.Runs)-1]
		run := schema.EarlierRun{Fence: r.Fence, Owner: r.Owner, Host: r.Host, By: r.By, Ended: r.At.Unix + r.Took, Took: r.Took, Cause: r.Cause, Exit: r.Exit}
		last = append(last, schema.EarlierFailure{Lock: h.Lock, User: r.UserName(), Run: run})
	}
	m.jobClerk().Begin(last, m.fence != 0) // a new cluster has nothing to hand over
}

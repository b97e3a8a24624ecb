package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// anyProgram is the Digest, beside an empty Program, of a failure from before FormatResults, whose job is not known.
const anyProgram = 1

func runOfEarlier(r schema.EarlierRun) JobRun {
	return JobRun{
		Fence: r.Fence, Owner: r.Owner, Host: r.Host, By: r.By, Ended: r.Ended, Waited: r.Waited, Took: r.Took,
		Cause: r.Cause, Exit: r.Exit, Job: r.Job, Pooled: r.Pooled,
	}
}

// HandoverTime returns the Unix time at which FormatResults began, for as long as the table may lack open failures
// of the runs that had ended by then. Otherwise it returns 0.
func (m *Machine) HandoverTime() schema.Millis { return m.results.HandoverTime() }

// HandoverTime returns the Unix time at which FormatResults began, for as long as the table may lack open failures
// of the runs that had ended by then. Otherwise it returns 0.
func (rs *results) HandoverTime() schema.Millis { return rs.handover }

// beginResults hands the last run of each lock to the results. A backup has no history, so this is all that it keeps.
func (m *Machine) beginResults() {
	var last []schema.EarlierFailure
	for _, h := range m.histories.unsorted() {
		if len(h.runs) == 0 {
			continue
		}
		r := h.runs[len(h.runs)-1]
		run := schema.EarlierRun{Fence: r.Fence, Owner: r.Owner, Host: r.Host, By: r.By, Ended: r.At.Unix + r.Took, Took: r.Took, Cause: r.Cause, Exit: r.Exit}
		last = append(last, schema.EarlierFailure{Lock: h.name, User: r.UserName(), Run: run})
	}
	m.jobClerk().begin(last, m.fence != 0) // a new cluster has nothing to hand over
}

// begin opens a failure for each of the locks' last runs that has failed. It is called when FormatResults begins.
func (k *jobClerk) begin(last []schema.EarlierFailure, awaitsHandover bool) {
	if awaitsHandover {
		k.results.handover = k.unix
	}
	for _, v := range last {
		if new(runOfEarlier(v.Run)).opens() {
			k.results.openEarlier(v)
		}
	}
	k.trimResults()
}

// reopen takes over failures from the history, until the last of them has come.
func (k *jobClerk) reopen(c schema.Reopen) schema.Result {
	if k.results.handover == 0 {
		return schema.Result{}
	}
	for _, v := range c.Failures {
		k.results.openEarlier(v)
	}
	k.trimResults()
	if c.Last {
		k.results.handover = 0
	}
	return schema.Result{}
}

func (rs *results) openEarlier(v schema.EarlierFailure) {
	id := schema.JobID{Lock: v.Lock, User: v.User, Digest: anyProgram}
	if rs.get(id).Failure == nil {
		run := runOfEarlier(v.Run)
		rs.put(JobResult{JobID: id, Last: &run, Failure: &run, Failures: 1, Since: v.Run.Ended})
	}
}

package view

import (
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Verdict returns the verdict on a hold that has ended. A reservation has none, because a time limit is its ordinary end.
func Verdict(job schema.Job, cause schema.Cause, exit schema.Exit, reserved bool) schema.Verdict {
	if reserved {
		return schema.VerdictUnknown
	}
	return job.Judge(cause, exit)
}

// addResult adds to the event of a release how the hold has ended.
func addResult(d *api.Event, e schema.Event) {
	h := e.Hold
	v := Verdict(h.Details().Job, e.Cause, e.Exit, h.Details().Reserved && !h.Lingers())
	d.Verdict, d.Failed = v.String(), v == schema.VerdictFailed
	d.Took = int64(e.At - h.Granted)
	if h.Began.Unix != 0 {
		d.Took = int64(h.Began.Until(schema.Moment{Table: e.At, Unix: e.Unix}))
	}
	if status, known := e.Exit.Status(); known {
		d.Status = new(int(status))
	}
}

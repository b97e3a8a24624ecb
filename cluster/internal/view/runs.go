package view

import (
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
)

// IsRun reports whether a command runs under a hold. A reservation is no run.
func IsRun(h *fsm.Hold) bool {
	return (h.Run != nil || h.Command != "") && (!h.Details().Reserved || h.Lingers())
}

// Failed reports whether the command of an ended hold has failed, or the hold was taken away.
func Failed(cause fsm.Cause, exit fsm.Exit, reserved bool) bool {
	status, _ := exit.Status()
	switch cause {
	case fsm.CauseBroken, fsm.CauseLimit, fsm.CauseLease, fsm.CauseFailover:
		return !reserved // a time limit is an ordinary end of a reservation
	case fsm.CausePreempted, fsm.CauseDrained:
		return false
	}
	return status != 0
}

// addResult adds to the event of a release how the hold has ended.
func addResult(d *api.Event, e fsm.Event) {
	h := e.Hold
	d.Failed = Failed(e.Cause, e.Exit, h.Details().Reserved && !h.Lingers())
	d.Took = int64(e.At - h.Granted)
	if h.Began.Unix != 0 {
		d.Took = int64(h.Began.Until(fsm.Moment{Table: e.At, Unix: e.Unix}))
	}
	if status, known := e.Exit.Status(); known {
		d.Status = new(int(status))
	}
}

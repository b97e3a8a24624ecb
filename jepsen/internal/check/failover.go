package check

import (
	"slices"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

func isFailoverRun(s *runData) bool { return s.End.Workload == "failover" }

// mayMeetPausedJob says whether the job of an acquire may find the workers of an earlier job whose hold
// has failed over. Those are paused, and keep their kernel locks until their host learns of the loss.
func mayMeetPausedJob(s *runData, acquire history.Pair) bool {
	return isFailoverRun(s) && slices.ContainsFunc(s.pairs, func(job history.Pair) bool {
		return sameLock(job, acquire) && job.Call.Fence < acquire.Return.Fence && job.Return.Time > acquire.Call.Time &&
			mayHaveFailedOver(s, job.Call.Fence, acquire.Return.Fence)
	})
}

// mayHaveFailedOver says whether a hold may have failed over before the grant of the fence next.
func mayHaveFailedOver(s *runData, fence, next uint64) bool {
	switch end, seen := s.audit.ends[fence]; {
	case !seen:
		return !s.audit.sawAllBetween(fence, next)
	case end.Cause == "broken" || end.Cause == "limit":
		// A hold that was already ending keeps that cause. Only the event "late" shows the silence.
		return slices.ContainsFunc(s.Events, func(e history.Event) bool { return e.Kind == "late" && e.Fence == fence })
	default:
		return end.Cause == "failover"
	}
}

// sameLock says whether the operation job is a Job under the lock of an acquire.
func sameLock(job, acquire history.Pair) bool {
	return job.Call.F == history.Job && slices.Equal(job.Call.Locks, acquire.Call.Locks)
}

// lateFailovers checks that one silent host does not block the others. If a job of another host waits
// for twice its failover time, some job of those hosts must have had the lock meanwhile.
func lateFailovers(s *runData) Result {
	r := Result{Verdict: Pass}
	var began history.Op
	for _, op := range s.Ops {
		switch {
		case op.F != "hostcut" && op.F != "hostpower":
		case op.Type == history.Info:
			began = op
		case op.Type == history.OK:
			judgeSilence(&r, s, began.Value, interval{began.Time, op.Time})
		}
	}
	return r
}

func judgeSilence(r *Result, s *runData, host string, silence interval) {
	for _, p := range s.pairs {
		from := max(silence.from, p.Call.Time)
		by := from + 2*p.Call.Failover
		if p.Call.F != history.Acquire || p.Call.Node == host || p.Return.Time < from || by > silence.to {
			continue
		}
		r.Looked++
		used := func(job history.Pair) bool {
			return sameLock(job, p) && job.Call.Node != host && job.Call.Time <= by && job.Return.Time >= from
		}
		if p.Return.Time > by && !slices.ContainsFunc(s.pairs, used) {
			r.problem(p.Return.Index, "%s was silent from %v, and job %s on %s waited for %v, but no job had that lock until %v",
				host, silence.from.Round(time.Millisecond), p.Call.Owner, p.Call.Node, p.Call.Locks, by.Round(time.Millisecond))
		}
	}
}

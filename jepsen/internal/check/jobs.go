package check

import (
	"fmt"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// An Overlap is the kernel's evidence that a job started before an earlier job of its lock had ended.
type Overlap struct {
	Earlier string `json:"earlier"` // Op.Owner of a job
	Later   string `json:"later"`
	// Ran says that Earlier took a step after the start of Later. Otherwise Later found that a
	// worker still held its flock(2).
	Ran bool `json:"ran,omitempty"`
}

func isJobsRun(s *runData) bool {
	return s.End.Workload == "jobs" || isFailoverRun(s) || isPowerOffRun(s)
}

// seesRequests says whether the history has the requests as the servers got them. In a run of real
// jobs, lockersh chooses the owner's name and the moment of the release.
func seesRequests(s *runData) bool { return !isJobsRun(s) }

// oneJobAtATime fails for each overlap. After a failover, the earlier job may exist, but must not run.
func oneJobAtATime(s *runData) Result {
	r := Result{Verdict: Pass}
	starts, ends := map[string]history.Pair{}, map[string]string{}
	for _, p := range s.pairs {
		if granted(p) {
			starts[p.Call.Owner] = p
		} else if p.Call.F == history.Job {
			ends[p.Call.Owner] = p.Call.Value
			r.Looked++
		}
	}
	describe := func(job string) string {
		op := starts[job].Return
		return fmt.Sprintf("%s (%s on %s, fence %d, end %s)", job, op.Value, op.Node, op.Fence, ends[job])
	}
	for _, o := range s.End.Overlaps {
		evidence := "a worker still held its kernel lock"
		if o.Ran {
			evidence = "the earlier job took further steps"
		} else if mayMeetPausedJob(s, starts[o.Later]) {
			continue
		}
		later := starts[o.Later].Return
		r.problem(later.Index, "at %v, job %s followed job %s, but %s", later.Time, describe(o.Later), describe(o.Earlier), evidence)
	}
	return r
}

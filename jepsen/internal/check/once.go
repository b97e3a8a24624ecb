package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

const (
	// clockError allows for the servers' rounding to milliseconds, and for the drift between the
	// wall clock and the clock of the history.
	clockError = 50 * time.Millisecond

	// transitTime is how long a request may travel to the leader on a busy machine. The leader
	// infers when a request was made from the request's age, which is the time that it has spent in
	// the client and in the node. Neither of them can measure the time in transit, so the leader's
	// estimate is late by that time.
	transitTime = time.Second
)

// promptFaults are the faults that delay no request in transit. Under these faults, a request
// either arrives at once, or is lost and then retried with an updated age. A slow disk does delay a
// request, but inside a server, which can measure the delay.
var promptFaults = []string{"kill", "killall", "restart", "rolling", "transfer", "stall", "stallall", "slowdisk"}

// onceRequest is an acquire with a window, and the time bounds that the clients know for it. If
// the acquire is granted, its client runs a job. In this file, "run" means such a run of a job.
type onceRequest struct {
	history.Pair
	madeBy time.Duration // upper bound for the leader's estimate of when the request was made
	began  interval      // its run, if it had one, began within this interval

	// A run "counts" if it makes the cluster skip other requests. If its request has Call.Retry, a
	// run counts only after the cluster has learned that the job's exit status is 0.
	//
	// The two fields say whether this request's run certainly counts, and whether it possibly
	// counts.
	counts, mayCount bool
}

func (q onceRequest) skipped() bool {
	return q.Type() == history.Fail && q.Return.Error == history.Skipped
}

// shortWindow is the window without the slack that the cluster leaves for a scheduler's early starts.
func (q onceRequest) shortWindow() time.Duration {
	return q.Call.Window - min(q.Call.Window/10, 30*time.Second)
}

// schedule lists the onceRequests of one lock, in the order of their calls.
type schedule []onceRequest

func isOnceRun(s *runData) bool { return s.End.Workload == "once" }

// readSchedules returns the schedule of each lock. It uses only the history of the clients and
// the times of the faults, and no events of the servers.
func readSchedules(s *runData) (all []schedule) {
	releases := map[uint64]history.Pair{} // by fence
	for _, p := range s.pairs {
		if p.Call.F == history.Release {
			releases[p.Call.Fence] = p
		}
	}
	delays := transitDelays(s.Ops)
	index := map[string]int{} // by lock
	for _, p := range s.pairs {
		if p.Call.F != history.Acquire || p.Call.Window == 0 || len(p.Call.Locks) != 1 {
			continue
		}
		q := onceRequest{Pair: p, began: interval{p.Call.Time, p.End()}, madeBy: p.End()}
		if p.Type() != history.Info {
			q.madeBy = min(p.End(), p.Call.Time+transitTime+overlap(p.Call.Time, p.End(), delays))
		}
		if !p.Call.Retry {
			q.counts, q.mayCount = granted(p), p.Type() != history.Fail
		} else if end, ok := releases[p.Return.Fence]; ok && granted(p) && end.Call.Status == 0 {
			q.counts, q.mayCount = end.Type() == history.OK, true
		}
		i, ok := index[p.Call.Locks[0]]
		if !ok {
			i, all = len(all), append(all, nil)
			index[p.Call.Locks[0]] = i
		}
		all[i] = append(all[i], q)
	}
	// A run cannot begin before the client of the previous run has called Release.
	for _, requests := range all {
		var free time.Duration
		for _, q := range requests.runs() {
			q.began.from = min(max(q.began.from, free), q.began.to)
			free = releases[q.Return.Fence].Call.Time
		}
	}
	return all
}

// transitDelays returns the times in which a fault may keep a request in transit. TCP doubles
// its pause between retransmissions, so the effect may last twice as long as the fault.
func transitDelays(ops []history.Op) (all []interval) {
	for _, f := range readFaults(ops) {
		if slices.Contains(promptFaults, f.kind) {
			continue
		}
		if f.healed() {
			f.to += f.to - f.from
		}
		all = append(all, f.interval)
	}
	return all
}

// runs returns the granted requests in the order of their fences.
func (s schedule) runs() (all []*onceRequest) {
	for i := range s {
		if granted(s[i].Pair) {
			all = append(all, &s[i])
		}
	}
	slices.SortFunc(all, func(a, b *onceRequest) int { return cmp.Compare(a.Return.Fence, b.Return.Fence) })
	return all
}

// mayHaveRun says whether a run that counts may have begun after the start of q's window (q.Call.Time
// - q.Call.Window), and no later than the time until.
func (s schedule) mayHaveRun(q onceRequest, until time.Duration) bool {
	return slices.ContainsFunc(s, func(o onceRequest) bool {
		return o.mayCount && o.began.from <= until && o.began.to > q.Call.Time-q.Call.Window-clockError
	})
}

// repeatedRuns checks that no request runs the job when it should have been skipped. A request must
// be skipped if an earlier run that counts was certainly asked for within the request's short window, or
// began in the last half of its window.
func repeatedRuns(all []schedule) Result {
	r := Result{Verdict: Pass}
	for _, s := range all {
		var last *onceRequest // the latest run so far that counts, ordered by began.from
		for _, q := range s.runs() {
			r.Looked++
			if last != nil && max(last.Call.Time+q.shortWindow(), last.began.from+q.Call.Window/2) > q.madeBy+clockError {
				r.problem(q.Return.Index, "op %d: %s asked for %s at %v with a window of %v and ran the job, but the run of %s (op %d) began between %v and %v",
					q.Return.Index, q.Call.Owner, q.Call.Locks[0], q.Call.Time, q.Call.Window, last.Call.Owner, last.Return.Index, last.began.from, last.began.to)
			}
			if q.counts && (last == nil || q.began.from > last.began.from) {
				last = q
			}
		}
	}
	return r
}

// baselessSkips checks that a request is skipped only if a run may have begun between the start
// of the request's window and the answer.
//
// There is an exception under faults, for requests without Retry: the run that justifies a skip may
// begin after the answer. Suppose that the cluster grants request A, and therefore skips request B.
// A fault keeps the grant from reaching A's client, so the cluster takes the grant back. Then
// request C runs the job. A's client retries, and is skipped because of C. The history now shows
// only C's run, which may have begun after B's answer.
//
// To accept B's skip, the check looks at all skipped requests that were still open when B got its
// answer, such as A. A run justifies B's skip if it may have begun before the last of these
// requests was answered.
func baselessSkips(all []schedule, faults bool) Result {
	r := Result{Verdict: Pass}
	for _, s := range all {
		for _, q := range s {
			if !q.skipped() {
				continue
			}
			r.Looked++
			until := q.Return.Time
			for _, o := range s {
				if faults && !q.Call.Retry && o.skipped() && o.Call.Time <= q.Return.Time {
					until = max(until, o.Return.Time)
				}
			}
			if !s.mayHaveRun(q, until) {
				r.problem(q.Return.Index, "op %d: %s asked for %s at %v with a window of %v and was skipped, but no run that counts began between %v and %v",
					q.Return.Index, q.Call.Owner, q.Call.Locks[0], q.Call.Time, q.Call.Window, q.Call.Time-q.Call.Window, until)
			}
		}
	}
	return r
}

// firings checks that each firing has exactly one run that counts. In a firing, all clients ask to
// run the same job. The check applies only without faults. It leaves out a firing if:
//
//   - all its runs failed,
//   - a slow machine has shifted the firing too close in time to the run of another firing, or
//   - a slow machine has spread its requests over more than the window.
func firings(all []schedule) Result {
	r := Result{Verdict: Pass}
	for _, s := range all {
		var numbers []int
		for _, q := range s {
			numbers = append(numbers, q.Call.Firing)
		}
		slices.Sort(numbers)
		for _, number := range slices.Compact(numbers) {
			own := slices.DeleteFunc(slices.Clone(s), func(q onceRequest) bool { return q.Call.Firing != number })
			first := own[0]
			runs, conclusive := s.countRuns(own)
			if !conclusive {
				continue
			}
			r.Looked++
			if runs != 1 {
				r.problem(first.Call.Index, "firing %d of %s began at %v (op %d), and its %d requests had %d runs that count",
					number, first.Call.Locks[0], first.Call.Time, first.Call.Index, len(own), runs)
			}
		}
	}
	return r
}

// countRuns returns how many runs of a firing count. own has the requests of that firing.
// conclusive is false in the cases that [firings] leaves out.
func (s schedule) countRuns(own schedule) (runs int, conclusive bool) {
	first, spread := own[0], false
	for _, q := range own {
		if q.counts {
			runs++
			spread = spread || q.madeBy-first.Call.Time+clockError >= q.shortWindow()
		}
	}
	if runs > 0 {
		return runs, runs == 1 || !spread
	}
	others := slices.DeleteFunc(slices.Clone(s), func(q onceRequest) bool { return q.Call.Firing == first.Call.Firing || !q.counts })
	covered := slices.ContainsFunc(own, func(q onceRequest) bool { return q.skipped() && others.mayHaveRun(q, q.Return.Time) })
	allFailed := len(own.runs()) == len(own) // with Retry: every request ran the job
	return 0, !covered && !allFailed
}

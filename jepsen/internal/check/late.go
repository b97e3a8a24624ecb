package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// endsWithin and endsFarWithin say how late a hold may end when no fault delays it. A hold limit
// or the death of a process takes effect within a fraction of a second; the rest of the time is
// for a busy machine.
//
// endsFarWithin applies to a host without a node, where a death is noticed later. The
// leader polls such hosts once a second. It ignores answers about holds younger than five
// seconds, and it begins to poll only three seconds after its election.
const (
	endsWithin    = 5 * time.Second
	endsFarWithin = 15 * time.Second

	// settleTime is how long the end of a hold may still be delayed after a fault was healed, or
	// after a leader was elected. A client notices a partition within nine seconds; an election
	// takes two.
	settleTime = 9 * time.Second

	// maxExcuse limits the total delay that a series of faults can excuse. Without a limit,
	// frequent faults would excuse any delay, although the cluster has a leader between two faults
	// and can end the hold then. If a fault lasts longer than longFault, the time beyond longFault
	// is added to the limit.
	maxExcuse = 30 * time.Second
	longFault = 5 * time.Second
)

// interval is the time between two moments.
type interval struct{ from, to time.Duration }

// fault is the time from the injection of a fault until its heal, or until Forever if it was
// never healed.
type fault struct {
	kind string
	interval
}

func (f fault) healed() bool { return f.to != history.Forever }

// readFaults returns the faults of a history.
func readFaults(ops []history.Op) (all []fault) {
	open := map[string]time.Duration{}
	for _, op := range ops {
		switch {
		case op.Process != history.Nemesis:
		case op.Type == history.Invoke:
			open[op.F] = op.Time
		case op.Type == history.OK:
			all = append(all, fault{op.F, interval{open[op.F], op.Time}})
			delete(open, op.F)
		}
	}
	for kind, from := range open {
		all = append(all, fault{kind, interval{from, history.Forever}})
	}
	return all
}

// disturbances returns the intervals with a fault or without a leader. Each interval ends
// settleTime after the fault was healed, or after there was a leader again. The intervals are
// sorted, and overlapping ones are joined.
func disturbances(ops []history.Op) []interval {
	var all []interval
	for _, f := range readFaults(ops) {
		if f.healed() {
			f.to += settleTime
		}
		all = append(all, f.interval)
	}
	leaderless := time.Duration(-1)
	for _, op := range ops {
		switch {
		case op.Process != history.Nemesis || op.F != "leader":
		case op.Value == "" && leaderless < 0:
			leaderless = op.Time
		case op.Value != "" && leaderless >= 0:
			all = append(all, interval{leaderless, op.Time + settleTime})
			leaderless = -1
		}
	}
	if leaderless >= 0 {
		all = append(all, interval{leaderless, history.Forever})
	}
	slices.SortFunc(all, func(a, b interval) int { return cmp.Compare(a.from, b.from) })
	var joined []interval
	for _, s := range all {
		if n := len(joined); n > 0 && s.from <= joined[n-1].to {
			joined[n-1].to = max(joined[n-1].to, s.to)
			continue
		}
		joined = append(joined, s)
	}
	return joined
}

// overlap returns the total time that the given intervals have in common with [from, to].
func overlap(from, to time.Duration, others []interval) (sum time.Duration) {
	for _, s := range others {
		sum += max(0, min(to, s.to)-max(from, s.from))
	}
	return sum
}

// excusedDelay returns how much the faults during a hold may have delayed its end. trouble is the
// result of disturbances.
//
// A fault counts even if it was healed before the deadline. The cluster does not count the time of an
// election towards a limit or lease, so an early fault postpones the end. For the death of a process,
// this rule is generous by at most the hold's age at that death. The workloads kill their processes
// within seconds of the grant.
func excusedDelay(hold interval, trouble []interval, injected []fault) time.Duration {
	most := maxExcuse
	for _, f := range injected {
		if f.healed() && f.to >= hold.from && f.from <= hold.to {
			most += max(0, f.to-f.from-longFault)
		}
	}
	return min(overlap(hold.from, hold.to, trouble), most)
}

// deadline is when a hold must end, and why.
type deadline struct {
	at    time.Duration
	grace time.Duration // how late the end may be without any fault
	why   string

	// until is when the deadline stops applying. For the lease of a stopped owner, that is when the
	// owner got SIGCONT, because it may then renew the lease. For all other deadlines, until is
	// Forever.
	until time.Duration
}

// deadlines lists the deadlines of the hold that the acquire p got. began is the latest time at
// which the hold can have started.
func deadlines(s *runData, p history.Pair, began time.Duration, died map[string]time.Duration, stops map[string][]interval) []deadline {
	slowest := func(d time.Duration) time.Duration { return time.Duration(float64(d) * max(s.End.Hasten, 1)) }
	var all []deadline
	if p.Call.Limit > 0 {
		all = append(all, deadline{began + slowest(p.Call.Limit), endsWithin, "its limit", history.Forever})
	}
	if t, ok := died[p.Call.Owner]; ok {
		d := deadline{max(t, began), endsWithin, "the death of its process", history.Forever}
		if p.Call.Proto == 1 {
			d.grace = endsFarWithin
		}
		all = append(all, d)
	}
	if p.Call.Lease > 0 {
		for _, stop := range stops[p.Call.Owner] {
			all = append(all, deadline{max(stop.from, began) + slowest(p.Call.Lease), endsWithin, "the lease of its stopped owner", stop.to})
		}
	}
	return all
}

// stopped returns the intervals in which each owner was stopped.
func stopped(ops []history.Op) map[string][]interval {
	all := map[string][]interval{}
	for _, op := range ops {
		switch op.F {
		case history.Stopped:
			all[op.Owner] = append(all[op.Owner], interval{op.Time, history.Forever})
		case history.Continued:
			if n := len(all[op.Owner]); n > 0 {
				all[op.Owner][n-1].to = op.Time
			}
		}
	}
	return all
}

// visibleDeaths is like deaths, without the processes whose pid has stayed in use on a host without a
// node. pidstatd reports those as alive.
func visibleDeaths(ops []history.Op) map[string]time.Duration {
	died := deaths(ops)
	for _, op := range ops {
		if op.F == history.Reuse {
			delete(died, op.Owner)
		}
	}
	return died
}

// lateEnds checks that a hold ends soon after any of these events: its limit is reached, its process
// dies, or its lease runs out while its owner is stopped. The end may be late by some seconds, plus the
// delay that faults can excuse.
func lateEnds(s *runData) Result {
	if isFailoverRun(s) {
		return lateFailovers(s) // such a hold outlasts its dead host until somebody waits
	}
	r := Result{Verdict: Pass}
	died, stops := visibleDeaths(s.Ops), stopped(s.Ops)
	trouble, injected := disturbances(s.Ops), readFaults(s.Ops)
	last := time.Duration(0) // time of the last event
	for _, e := range s.Events {
		last = max(last, e.Time)
	}
	for _, p := range s.pairs {
		if p.Call.F != history.Acquire || p.Type() == history.Fail {
			continue
		}
		for f, g := range s.audit.grantsOf(p) {
			began := max(g.Time, p.Return.Time)
			ended, ok := endToJudge(s.audit, f, last)
			if !ok {
				continue
			}
			for _, d := range deadlines(s, p, began, died, stops) {
				r.Looked++
				excuse := excusedDelay(interval{began, ended}, trouble, injected)
				if by := d.at + d.grace + excuse; ended > by && d.until > by {
					r.problem(p.Return.Index, "the hold of %s (op %d, fence %d) existed until %v, but %s required its end at %v (plus %v, and %v for faults)",
						p.Call.Owner, p.Return.Index, f, ended, d.why, d.at, d.grace, excuse)
				}
			}
		}
	}
	return r
}

// endToJudge returns when the hold with that fence ended. For a hold that never ended, it returns
// lastEvent. ok is false if the end may be in a gap of the streams. A break is an end like any
// other: a hold that was overdue by then has lasted too long.
func endToJudge(a *audit, fence uint64, lastEvent time.Duration) (ended time.Duration, ok bool) {
	if e, seen := a.ends[fence]; seen {
		return e.Time, true
	}
	return lastEvent, a.sawAllBetween(fence, 0)
}

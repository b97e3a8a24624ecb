package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockerd/lockerd/jepsen/history"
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

// disturbances returns the intervals with a fault or without a leader. Each interval ends
// settleTime after the fault was healed, or after there was a leader again. The intervals are
// sorted, and overlapping ones are joined.
func disturbances(ops []history.Op) []interval {
	var all []interval
	open := map[string]time.Duration{}
	leaderless := time.Duration(-1)
	for _, op := range ops {
		switch {
		case op.Process != history.Nemesis:
		case op.F == "leader" && op.Value == "":
			if leaderless < 0 {
				leaderless = op.Time
			}
		case op.F == "leader":
			if leaderless >= 0 {
				all = append(all, interval{leaderless, op.Time + settleTime})
			}
			leaderless = -1
		case op.Type == history.Invoke:
			open[op.F] = op.Time
		case op.Type == history.OK:
			all = append(all, interval{open[op.F], op.Time + settleTime})
			delete(open, op.F)
		}
	}
	for _, from := range open {
		all = append(all, interval{from, history.Forever})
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

// longFaults returns the faults that lasted longer than longFault.
func longFaults(ops []history.Op) (all []interval) {
	open := map[string]time.Duration{}
	for _, op := range ops {
		switch {
		case op.Process != history.Nemesis:
		case op.Type == history.Invoke:
			open[op.F] = op.Time
		case op.Type == history.OK && op.Time-open[op.F] > longFault:
			all = append(all, interval{open[op.F], op.Time})
		}
	}
	return all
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

// lateEnds checks that a hold ends soon after any of these events: its limit is reached, its process
// dies, or its lease runs out while its owner is stopped. The end may be late by some seconds, plus the
// delay that faults can excuse.
func lateEnds(s *runData) Result {
	r := Result{Verdict: Pass}
	died, stops := deaths(s.Ops), stopped(s.Ops)
	trouble, longOnes := disturbances(s.Ops), longFaults(s.Ops)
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
			e, ok := s.audit.ends[f]
			if ok && e.Cause == "broken" {
				// Another client or the janitor broke this hold. The janitor breaks the holds
				// of owners whose last operation has an unknown outcome.
				continue
			}
			ended := e.Time
			if !ok {
				if !s.audit.sawAllBetween(f, 0) {
					continue
				}
				ended = last // the hold lasted at least until then
			}
			for _, d := range deadlines(s, p, began, died, stops) {
				r.Looked++
				most := maxExcuse
				for _, f := range longOnes {
					if f.to >= began && f.from <= ended {
						most += f.to - f.from - longFault
					}
				}
				excuse := min(overlap(began, ended, trouble), most)
				if by := d.at + d.grace + excuse; ended > by && d.until > by {
					r.problem(p.Return.Index, "the hold of %s (op %d, fence %d) existed until %v, but %s required its end at %v (plus %v, and %v for faults)",
						p.Call.Owner, p.Return.Index, f, ended, d.why, d.at, d.grace, excuse)
				}
			}
		}
	}
	return r
}

package check

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

const (
	// freezeSlack is how long after a deadline a target may stay frozen. To allow for a slow
	// machine, the checks add the result of slowestControl.
	freezeSlack = time.Second
	// prepareWithin limits the time from the acceptance of an order until all its targets are
	// frozen.
	prepareWithin = 90 * time.Second
)

// probe is one test of whether a target (a process or a file system) is frozen. The harness asks a
// helper process that cannot answer while the target is frozen; see workload.Prober. So an answer
// proves that the target was thawed at some moment between from and to.
type probe struct {
	index    int
	from, to time.Duration
	answered bool
}

// freezeOrder is a freeze order as seen by its requester, the client that sent it.
type freezeOrder struct {
	index      int
	targets    []string
	limit      time.Duration // the order's timeout
	call       time.Duration // when the requester sent the order
	frozen     time.Duration // when the requester was told that all targets are frozen; 0 = never
	thaw       time.Duration // when the requester began to end the freeze
	end        time.Duration // when the requester was told that the order is closed
	ended      history.Type
	reason     string
	selfThawed string // nodes that thawed without being asked, and why
}

// freezes is what a history says about freezes.
type freezes struct {
	in     Input
	orders []freezeOrder
	probes map[string][]probe // by target
	guards []time.Duration    // when a guard was killed
}

// isFreezeRun says whether the workload of the run orders freezes.
func isFreezeRun(s *runData) bool { return s.End.Workload == "freeze" }

func readFreezes(s *runData) *freezes {
	f := &freezes{in: s.Input, probes: map[string][]probe{}}
	at := map[int]int{} // index into f.orders, by process
	for _, op := range s.Ops {
		i, known := at[op.Process]
		switch {
		case op.F == history.Probe:
			f.probes[op.Locks[0]] = append(f.probes[op.Locks[0]], probe{op.Index, op.Time - op.Took, op.Time, op.Error == ""})
		case op.F == history.GuardKilled:
			f.guards = append(f.guards, op.Time)
		case op.F == history.Freeze && op.Type == history.Invoke:
			at[op.Process] = len(f.orders)
			f.orders = append(f.orders, freezeOrder{
				index: op.Index, targets: op.Locks, limit: op.Limit, call: op.Time,
				thaw: history.Forever, end: history.Forever, ended: history.Info,
			})
		case !known:
		case op.F == history.Frozen:
			f.orders[i].frozen = op.Time
		case op.F == history.Thaw:
			f.orders[i].thaw = op.Time
		case op.F == history.Freeze:
			o := &f.orders[i]
			o.ended, o.reason, o.selfThawed = op.Type, op.Value, op.Error
			if op.Type != history.Info {
				o.end = op.Time
			}
		}
	}
	return f
}

// mayCover says whether the order may have frozen the target at some moment between the times
// from and to.
func (o *freezeOrder) mayCover(target string, from, to time.Duration) bool {
	if o.ended == history.Fail && o.reason == "refused" || !slices.Contains(o.targets, target) {
		return false
	}
	return o.call <= to && from <= o.thawedBy()
}

// thawedBy returns the time by which all targets of the order must have thawed. Normally that is
// when the requester saw the order closed. If the requester never saw that, the bound is the end of the
// order's timeout. The same holds if the leader gave up on a node (cause "gone"), because that node may
// hang and thaw only at the timeout.
func (o *freezeOrder) thawedBy() time.Duration {
	switch {
	case o.end < history.Forever && !strings.Contains(o.selfThawed, "gone"):
		return o.end
	case o.frozen > 0:
		return o.frozen + o.limit
	}
	return o.call + prepareWithin + o.limit
}

// slowestControl returns the longest answer time of the control target between the times from and
// to. The control target is never frozen, so this time shows how slow the machine was.
func (f *freezes) slowestControl(from, to time.Duration) (most time.Duration) {
	for _, p := range f.probes[history.Control] {
		if p.from <= to && from <= p.to {
			most = max(most, p.to-p.from)
		}
	}
	return most
}

// late checks that nothing stays frozen beyond its order's timeout, or after its order is closed.
// The timeout counts from the moment of the freeze, so no probe may wait longer than the timeout.
func (f *freezes) late() Result {
	r := Result{Verdict: Pass}
	f.each(func(target string, p probe) {
		longest, last, by := time.Duration(0), time.Duration(0), -1
		for _, o := range f.orders {
			if o.mayCover(target, p.from, p.to) {
				longest, last, by = max(longest, o.limit), max(last, o.thawedBy()), o.index
			}
		}
		if by < 0 {
			return // the method stray judges these probes
		}
		r.Looked++
		slack := freezeSlack + f.slowestControl(p.from, p.to)
		switch took := p.to - p.from; {
		case !p.answered || took > longest+slack:
			r.problem(p.index, "%s was frozen from %v for %v, but the longest order for it had a limit of %v (last order: op %d)", target, p.from, took, longest, by)
		case p.from <= last && p.to > last+slack:
			r.problem(p.index, "%s was frozen from %v for %v, but the last order for it (op %d) had ended by %v", target, p.from, took, by, last)
		}
	})
	return r
}

// stray checks that nothing is frozen without an order.
func (f *freezes) stray() Result {
	r := Result{Verdict: Pass}
	f.each(func(target string, p probe) {
		r.Looked++
		if took := p.to - p.from; p.answered && took <= freezeSlack+f.slowestControl(p.from, p.to) {
			return
		}
		if !slices.ContainsFunc(f.orders, func(o freezeOrder) bool { return o.mayCover(target, p.from, p.to) }) {
			r.problem(p.index, "%s was frozen from %v for %v without an order", target, p.from, p.to-p.from)
		}
	})
	return r
}

func (f *freezes) each(do func(target string, p probe)) {
	for target, all := range f.probes {
		if target == history.Control {
			continue
		}
		for _, p := range all {
			do(target, p)
		}
	}
}

// early checks that nothing thaws before the requester asks for it or the timeout expires. Suppose that
// a requester is told "frozen", asks for the thaw, and is told "thawed". It then relies on the targets
// having stayed frozen until it asked.
func (f *freezes) early() Result {
	r := Result{Verdict: Pass}
	for _, o := range f.orders {
		if o.frozen == 0 {
			continue
		}
		r.Looked++
		until, why := f.earliestThaw(o)
		if why != "" {
			r.problem(o.index, "the order of op %d should not have ended: %s", o.index, why)
			continue
		}
		for _, t := range o.targets {
			i, _ := slices.BinarySearchFunc(f.probes[t], o.frozen, func(p probe, at time.Duration) int { return cmp.Compare(p.from, at) })
			if all := f.probes[t]; i < len(all) && all[i].answered && all[i].to < until {
				r.problem(all[i].index, "%s had to be frozen from %v (order of op %d) until %v or later, but ran between %v and %v", t, o.frozen, o.index, until, all[i].from, all[i].to)
			}
		}
	}
	return r
}

// earliestThaw returns the earliest time at which the targets of the order were allowed to thaw. If
// the order should not have ended, why says what is wrong.
func (f *freezes) earliestThaw(o freezeOrder) (until time.Duration, why string) {
	// The servers start to count the timeout after the call, so their deadline is no earlier than
	// the one computed here.
	deadline := o.call + f.in.End.minRealTime(o.limit)
	faulty := f.in.End.Nemesis || slices.ContainsFunc(f.guards, func(at time.Duration) bool { return o.call <= at && at <= o.end })
	switch {
	case o.ended == history.OK && o.reason == "thawed" && o.selfThawed == "":
		if o.thaw == history.Forever {
			return 0, "its requester had not asked for a thaw"
		}
		return o.thaw, ""
	case o.ended == history.OK && o.reason == "deadline" && !faulty:
		return min(o.thaw, deadline), ""
	case faulty:
		return 0, "" // no bound: after a fault or the kill of a guard, a node may thaw at any time
	case o.ended == history.OK:
		return 0, cmp.Or(o.reason, "no reason") + " " + o.selfThawed
	}
	return min(o.thaw, deadline), ""
}

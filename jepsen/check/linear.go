package check

import (
	"fmt"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/lockerd/lockerd/jepsen/history"
	"github.com/lockerd/lockerd/jepsen/model"
)

// linearizable checks that some sequential order of the operations on each lock explains all
// answers that clients got. Locks that a request names together are checked together; see the
// function parts.
func linearizable(in Input, pairs []history.Pair, a *audit) Result {
	return judge(parts(Operations(pairs, a, in.End.Loses)), a.missing)
}

// judge checks each part by itself. missing is the number of fences that no server's event stream reported.
func judge(all []part, missing int) Result {
	r := Result{Verdict: Pass}
	var undecided []string
	for _, p := range all {
		r.Looked += len(p.ops)
		switch p.check() {
		case porcupine.Illegal:
			n := p.shortestIllegal()
			r.problem(n.index, "%s: no order explains the %d operations until %v; the last one is %s", p.name, n.count, n.until, n.last)
		case porcupine.Unknown:
			undecided = append(undecided, fmt.Sprintf("%s: undecided within %v (%d operations, %d fences unseen)", p.name, checkTime, len(p.ops), missing))
		}
	}
	if len(undecided) > 0 && r.Verdict == Pass {
		r.Verdict = Undecided
	}
	r.Problems = append(r.Problems, undecided...) // added last, so that they do not count towards maxProblems
	return r
}

// Explain returns the model and porcupine's result for the first lock that is not linearizable, so
// that the caller can draw a picture. ok is false if there is no such lock.
func Explain(in Input) (m porcupine.Model, info porcupine.LinearizationInfo, ok bool) {
	s := newRunData(in)
	for _, p := range parts(Operations(s.pairs, s.audit, in.End.Loses)) {
		if p.check() != porcupine.Illegal {
			continue
		}
		_, info := porcupine.CheckOperationsVerbose(p.model, knownAt(p.ops, p.shortestIllegal().until), checkTime)
		return p.model, info, true
	}
	return m, info, false
}

// Operations converts a history to the input of the model. It never changes what clients were
// told.
//
// If a server's event shows what became of an operation with an unknown outcome, Operations uses
// that outcome. The operation took effect no later than the earliest such event.
//
// If loses is true, a hold may end without a release. If it ends during a gap in the event streams of
// all servers, no event shows the end. For each hold that may have ended unseen, Operations adds an
// Expire with an unknown outcome.
func Operations(pairs []history.Pair, a *audit, loses bool) []porcupine.Operation {
	var ops []porcupine.Operation
	add := func(p history.Pair, locks []string, in model.Input, out model.Output, end time.Duration) {
		in.Locks, in.Index = locks, p.Call.Index
		ops = append(ops, porcupine.Operation{ClientId: p.Call.Process, Input: in, Call: int64(p.Call.Time), Output: out, Return: int64(end)})
	}
	told := map[uint64]bool{}           // fences of grants that clients were told of
	asked := map[uint64]time.Duration{} // by fence: when its acquire was called
	ended := map[uint64]bool{}          // fences of holds whose end is already in ops
	breakers := map[string]bool{}       // names of breakers whose break is already in ops
	unknown := map[string]history.Op{}  // by user: the acquire with an unknown outcome
	broken := map[uint64]bool{}         // fences of holds whose break was confirmed to a client
	for _, p := range pairs {
		if granted(p) {
			told[p.Return.Fence] = true
			asked[p.Return.Fence] = p.Call.Time
		}
		if p.Call.F == history.Break && p.Type() == history.OK {
			broken[p.Call.Fence] = true
		}
	}
	queues := queueWaits(pairs)
	for _, p := range pairs {
		switch p.Call.F {
		case history.Acquire:
			addAcquire(p, a, told, unknown, queues, add)
		case history.Release:
			e, seen := a.ends[p.Call.Fence]
			in := model.Input{Kind: model.Release, Client: p.Call.Owner, Token: p.Call.Fence}
			in.Repeated = seen && e.Cause != "owner" || !seen && !a.complete
			end, out := p.End(), model.Output{}
			switch p.Type() {
			case history.OK:
				ended[p.Call.Fence] = ended[p.Call.Fence] || e.Cause == "owner"
			case history.Fail:
				if p.Call.Lease > 0 || p.Call.Limit > 0 {
					// This failure does not prove that the hold had ended. The client gives a hold
					// up as lost when the limit or lease runs out on its own clock, but the servers
					// may keep the hold longer.
					continue
				}
				out.Status = model.NotHeld
			default:
				out.Status = model.Unknown
				if seen && e.Cause == "owner" {
					out.Status, end = model.OK, max(e.Time, p.Call.Time)
					ended[p.Call.Fence] = true
				} else if seen {
					continue // the hold ended in another way; the last loop adds an Expire for it
				}
			}
			add(p, p.Call.Locks, in, out, end)
		case history.Break:
			addBreak(p, a, broken, ended, breakers, add)
		case history.Read:
			if p.Type() == history.OK {
				add(p, p.Call.Locks[:1], model.Input{Kind: model.Read}, model.Output{Owner: p.Return.Owner}, p.End())
			}
		}
	}
	// Add what the clients do not know: grants to requests with an unknown outcome, and holds that
	// the servers ended.
	for f, e := range a.grants {
		if !told[f] {
			from := unknown[e.Owner].Time // 0 if there was no call
			asked[f] = from
			p := history.Pair{Call: history.Op{Process: serverProcess, Time: from}}
			in := model.Input{Kind: model.Acquire, Client: e.Owner}
			in.All = len(e.Locks) > 1
			named := e.Locks
			if c, ok := unknown[e.Owner]; ok {
				in.Mode, in.Slots, in.All, named = c.Mode, c.Slots, c.All, c.Locks
			}
			add(p, named, in, model.Output{Token: f, Locks: e.Locks}, max(e.Time, from))
		}
	}
	for _, p := range pairs {
		if _, seen := a.ends[p.Return.Fence]; !granted(p) || seen || !loses {
			continue
		}
		// No stream reported the end of this hold. It may have ended unseen, unless some stream has
		// no gap for as long as the hold can have lasted. An exclusive hold lasts at most until the
		// lock's next grant. A shared hold or a slot can last until the end of the run.
		reported := !slices.ContainsFunc(p.Return.Locks, func(l string) bool {
			next := uint64(0)
			if p.Call.Mode == "" {
				next = a.nextFence(l, p.Return.Fence)
			}
			return !a.sawAllBetween(p.Return.Fence, next)
		})
		if !reported {
			at := history.Pair{Call: history.Op{Process: serverProcess, Time: p.Call.Time}}
			in := model.Input{Kind: model.Expire, Client: "unseen", Token: p.Return.Fence, Owner: p.Call.Owner}
			add(at, p.Return.Locks, in, model.Output{Status: model.Unknown}, history.Forever)
		}
	}
	for f, e := range a.ends {
		if ended[f] || e.By != "" && breakers[e.By] {
			continue
		}
		p := history.Pair{Call: history.Op{Process: serverProcess, Time: min(asked[f], e.Time)}}
		add(p, e.Locks, model.Input{Kind: model.Expire, Client: e.Cause, Token: f, Owner: e.Owner}, model.Output{}, e.Time)
	}
	return ops
}

// serverProcess is the process number of operations that no client did.
const serverProcess = 1 << 30

// adder adds the operation p on locks to the model's input. end is the time of its return.
type adder func(p history.Pair, locks []string, in model.Input, out model.Output, end time.Duration)

// queueWait is the time in which a request may have been queued.
type queueWait struct {
	owner    string
	from, to time.Duration
}

// queueWaits returns when requests may have been queued, by lock. A request that was not
// granted may stay queued for ever.
func queueWaits(pairs []history.Pair) map[string][]queueWait {
	m := map[string][]queueWait{}
	for _, p := range pairs {
		if p.Call.F != history.Acquire || p.Call.Try {
			continue
		}
		w := queueWait{p.Call.Owner, p.Call.Time, history.Forever}
		if p.Type() == history.OK {
			w.to = p.End()
		}
		for _, l := range p.Call.Locks {
			m[l] = append(m[l], w)
		}
	}
	return m
}

// mayHaveQueue says whether another user may have waited for one of the operation's locks.
func mayHaveQueue(p history.Pair, queues map[string][]queueWait) bool {
	return slices.ContainsFunc(p.Call.Locks, func(l string) bool {
		return slices.ContainsFunc(queues[l], func(w queueWait) bool {
			return w.owner != p.Call.Owner && w.from <= p.End() && p.Call.Time <= w.to
		})
	})
}

// addAcquire adds the acquire p. If its outcome is unknown, addAcquire also records its call in the
// map unknown. See Operations for the meaning of the maps.
func addAcquire(p history.Pair, a *audit, told map[uint64]bool, unknown map[string]history.Op, queues map[string][]queueWait, add adder) {
	in := model.Input{
		Kind: model.Acquire, Client: p.Call.Owner, Mode: p.Call.Mode, Slots: p.Call.Slots,
		All: p.Call.All, First: p.Call.Try && !p.Call.All,
	}
	switch p.Type() {
	case history.OK:
		add(p, p.Call.Locks, in, model.Output{Token: p.Return.Fence, Locks: p.Return.Locks}, p.End())
	case history.Fail:
		if p.Return.Error != history.Busy {
			return // refused for a reason other than the lock's state
		}
		// A free lock may be reserved for a client that waits for several locks.
		in.Queue = in.All && mayHaveQueue(p, queues)
		add(p, p.Call.Locks, in, model.Output{Status: model.Busy}, p.End())
	default:
		unknown[p.Call.Owner] = p.Call
		seen := false
		for _, e := range a.byOwner[p.Call.Owner] {
			seen = seen || !told[e.Fence]
		}
		if seen || a.complete {
			return // Operations adds its grant from the events, or there was no grant
		}
		add(p, p.Call.Locks, in, model.Output{Status: model.Unknown}, history.Forever)
	}
}

// addBreak adds the break p. A break with a fence comes from the janitor (see package workload),
// and ends only that hold. A break without a fence ends any hold of its lock. See Operations for
// the meaning of the maps.
func addBreak(p history.Pair, a *audit, broken, ended map[uint64]bool, breakers map[string]bool, add adder) {
	if f := p.Call.Fence; f != 0 {
		in := model.Input{Kind: model.Expire, Client: "janitor", Token: f, Owner: p.Call.Owner}
		end, out := p.End(), model.Output{}
		e, seen := a.ends[f]
		ours := seen && e.Cause == "broken"
		switch {
		case p.Type() == history.OK:
			ended[f] = true
		case p.Type() == history.Fail:
			out.Status = model.NotHeld
		case seen && !ours:
			return
		case ours && !broken[f] && !ended[f]: // no other break ended this hold
			end = max(e.Time, p.Call.Time)
			ended[f] = true
		default:
			out.Status = model.Unknown
		}
		add(p, p.Call.Locks, in, out, end)
		return
	}
	in := model.Input{Kind: model.Break, Client: p.Call.Value}
	if p.Type() == history.OK {
		breakers[p.Call.Value] = true
		add(p, p.Call.Locks[:1], in, model.Output{Owner: p.Return.Owner}, p.End())
	}
	// A break with an unknown outcome is left out. If it took effect, the servers' events report
	// the ends of the holds, and Operations adds those.
}

package check

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

func granted(p history.Pair) bool { return p.Call.F == history.Acquire && p.Type() == history.OK }

// fences checks that each grant has a unique fence other than 0.
func fences(pairs []history.Pair) Result {
	r := Result{Verdict: Pass}
	seen := map[uint64]history.Pair{}
	for _, p := range pairs {
		if !granted(p) {
			continue
		}
		r.Looked++
		f := p.Return.Fence
		if f == 0 {
			r.problem(p.Return.Index, "op %d: %s got %v without a fence", p.Return.Index, p.Call.Owner, p.Return.Locks)
			continue
		}
		if q, ok := seen[f]; ok {
			r.problem(p.Return.Index, "fence %d was granted twice: op %d to %s and op %d to %s", f, q.Return.Index, q.Call.Owner, p.Return.Index, p.Call.Owner)
		}
		seen[f] = p
	}
	return r
}

// fenceOrder checks that fences grow with time. If one acquire returned before another was called,
// the earlier one has the lower fence. There is one sequence of fences for all locks.
func fenceOrder(pairs []history.Pair) Result {
	r := Result{Verdict: Pass}
	var g []history.Pair
	for _, p := range pairs {
		if granted(p) {
			g = append(g, p)
		}
	}
	slices.SortFunc(g, func(a, b history.Pair) int { return cmp.Compare(a.Return.Fence, b.Return.Fence) })
	var last history.Pair // the most recently called acquire among those with lower fences
	for i, p := range g {
		r.Looked++
		if i > 0 && p.Return.Time < last.Call.Time {
			r.problem(last.Return.Index, "fence %d (op %d) was granted before %v, but the lower fence %d (op %d) was requested later, at %v",
				p.Return.Fence, p.Return.Index, p.Return.Time, last.Return.Fence, last.Call.Index, last.Call.Time)
		}
		if i == 0 || p.Call.Time > last.Call.Time {
			last = p
		}
	}
	return r
}

// usedAfterRelease checks that a fence is not used again. After a release was acknowledged, no
// later request may release the same fence, or get it.
func usedAfterRelease(pairs []history.Pair) Result {
	r := Result{Verdict: Pass}
	released := map[uint64]history.Pair{}
	for _, p := range pairs {
		if p.Call.F != history.Release || p.Type() != history.OK {
			continue
		}
		r.Looked++
		if q, ok := released[p.Call.Fence]; ok && q.Return.Time < p.Call.Time {
			r.problem(p.Return.Index, "fence %d was released twice: ops %d and %d", p.Call.Fence, q.Return.Index, p.Return.Index)
		}
		released[p.Call.Fence] = p
	}
	for _, p := range pairs {
		if q, ok := released[p.Return.Fence]; ok && granted(p) && q.Return.Time < p.Call.Time {
			r.problem(p.Return.Index, "fence %d was released by op %d and granted again to op %d", p.Return.Fence, q.Return.Index, p.Return.Index)
		}
	}
	return r
}

// certainHold is the time for which a client certainly held one lock. See the package comment.
type certainHold struct {
	from, to time.Duration
	mode     string
	slots    int
	pair     history.Pair
}

func (s certainHold) String() string {
	return fmt.Sprintf("%s (op %d, fence %d, certain from %v to %v)", s.pair.Call.Owner, s.pair.Return.Index, s.pair.Return.Fence, s.from, s.to)
}

// certainHolds lists the certain holds of each lock.
func certainHolds(in Input, pairs []history.Pair) map[string][]certainHold {
	ends := newPossibleEnds(in, pairs)
	locks := map[string][]certainHold{}
	for _, p := range pairs {
		if !granted(p) {
			continue
		}
		for _, l := range p.Return.Locks {
			if end := ends.earliest(p, l); end > p.Return.Time {
				locks[l] = append(locks[l], certainHold{p.Return.Time, end, p.Call.Mode, p.Call.Part(l).Slots, p})
			}
		}
	}
	return locks
}

// possibleEnds has the actions of the harness that may end holds.
type possibleEnds struct {
	run      End
	released map[uint64]time.Duration // by fence: the first call of a release or break of that hold
	broken   map[string][]interval    // by lock: breaks without a fence, which end any hold
	died     map[string]time.Duration // by owner
}

func newPossibleEnds(in Input, pairs []history.Pair) *possibleEnds {
	e := &possibleEnds{run: in.End, released: map[uint64]time.Duration{}, broken: map[string][]interval{}, died: deaths(in.Ops)}
	for _, p := range pairs {
		switch f := p.Call.Fence; {
		case f != 0 && (p.Call.F == history.Release || p.Call.F == history.Break):
			if t, ok := e.released[f]; !ok || p.Call.Time < t {
				e.released[f] = p.Call.Time
			}
		case p.Call.F == history.Break:
			for _, l := range p.Call.Locks {
				e.broken[l] = append(e.broken[l], interval{p.Call.Time, p.End()})
			}
		}
	}
	return e
}

// earliest returns the first moment at which the acquire p may have lost its hold of a lock.
func (e *possibleEnds) earliest(p history.Pair, lock string) time.Duration {
	end := history.Forever
	if t, ok := e.released[p.Return.Fence]; ok {
		end = t
	}
	if p.Call.Limit > 0 {
		end = min(end, p.Call.Time+e.run.minRealTime(p.Call.Limit))
	}
	if p.Call.Lease > 0 {
		// Assume that the lease was never renewed, because a fault may have blocked all renewals.
		end = min(end, p.Call.Time+e.run.minRealTime(p.Call.Lease))
	}
	if t, ok := e.died[p.Call.Owner]; ok {
		end = min(end, t)
	}
	for _, b := range e.broken[lock] {
		// A break may end this hold, unless the break returned before the acquire was called.
		if b.from >= p.Call.Time || b.to > p.Call.Time {
			end = min(end, max(b.from, p.Call.Time))
		}
	}
	return end
}

// exclusion checks that certain holds of one lock do not overlap, unless they may share it.
func exclusion(in Input, pairs []history.Pair) Result {
	r := Result{Verdict: Pass}
	for lock, all := range certainHolds(in, pairs) {
		slices.SortFunc(all, func(a, b certainHold) int { return cmp.Compare(a.from, b.from) })
		var active []certainHold
		for _, s := range all {
			r.Looked++
			active = slices.DeleteFunc(active, func(o certainHold) bool { return o.to <= s.from })
			room := s.slots
			for _, o := range active {
				switch {
				case s.mode == "shared" && o.mode == "shared":
				case s.mode == "slots" && o.mode == "slots" && room > 1:
					room--
				default:
					r.problem(s.pair.Return.Index, "%s was held by %v and by %v at the same time", lock, o, s)
				}
			}
			active = append(active, s)
		}
	}
	return r
}

// losses checks that each hold ends for a cause that the history explains: a release, a break, a
// death, or a limit or lease that has run out. Unless End.Loses is set, it also checks that no
// client is told of a lost hold.
func losses(in Input, pairs []history.Pair, a *audit) Result {
	r := Result{Verdict: Pass}
	died := deaths(in.Ops)
	requested := firstEndRequests(in.Ops)
	for _, p := range pairs {
		switch {
		case granted(p):
			r.Looked++
			e, ok := a.ends[p.Return.Fence]
			if why := unlawfulEnd(in.End, p, e, died, requested); ok && why != "" {
				r.problem(p.Return.Index, "the hold of %s (op %d, fence %d) ended with cause %q at %v, %s", p.Call.Owner, p.Return.Index, p.Return.Fence, e.Cause, e.Time, why)
			}
		case !in.End.Loses && p.Call.F == history.Release && p.Type() == history.Fail:
			r.problem(p.Return.Index, "op %d: %s released fence %d and was told that the hold was lost", p.Return.Index, p.Call.Owner, p.Call.Fence)
		}
	}
	for _, op := range in.Ops {
		if op.F == history.Lost && !in.End.Loses {
			r.problem(op.Index, "op %d: %s lost %v (fence %d): %s", op.Index, op.Owner, op.Locks, op.Fence, op.Value)
		}
	}
	return r
}

// unlawfulEnd says why the history does not allow the event e, which ended the hold of the acquire
// p. It returns "" if the end is allowed.
func unlawfulEnd(end End, p history.Pair, e history.Event, died map[string]time.Duration, requested map[endRequest]time.Duration) string {
	switch e.Cause {
	case "owner":
		t, ok := requested[endRequest{history.Release, p.Call.Owner, p.Return.Fence}]
		if !ok {
			// A client of IPC::Locker releases without a fence.
			t, ok = requested[endRequest{history.Release, p.Call.Owner, 0}]
		}
		if !ok || e.Time < t {
			return "but its owner had not released it"
		}
	case "broken":
		if t, ok := requested[endRequest{history.Break, e.By, 0}]; !ok || e.Time < t {
			return fmt.Sprintf("but %q had not requested a break", e.By)
		}
	case "limit":
		if p.Call.Limit == 0 {
			return "but it had no limit"
		}
		if e.Time < p.Call.Time+end.minRealTime(p.Call.Limit) {
			return fmt.Sprintf("but it was requested at %v with a limit of %v", p.Call.Time, p.Call.Limit)
		}
	case "process":
		if t, ok := died[p.Call.Owner]; !ok || e.Time < t {
			return "but its process was alive"
		}
	case "lease":
		if p.Call.Lease == 0 {
			return "but it had no lease"
		}
		if e.Time < p.Call.Time+end.minRealTime(p.Call.Lease) {
			return fmt.Sprintf("but it was requested at %v with a lease of %v", p.Call.Time, p.Call.Lease)
		}
	case "undelivered", "node":
		return "but its client had been told of the grant"
	default:
		return "but no operation of this workload can have that effect"
	}
	return ""
}

// endRequest identifies a request to end a hold. A release is identified by its owner and fence, a
// break by the name that the breaker gave.
type endRequest struct {
	f     string
	who   string
	fence uint64
}

// firstEndRequests returns when each end was first requested.
func firstEndRequests(ops []history.Op) map[endRequest]time.Duration {
	first := map[endRequest]time.Duration{}
	for _, op := range ops {
		var w endRequest
		switch {
		case op.Type != history.Invoke:
			continue
		case op.F == history.Release:
			w = endRequest{op.F, op.Owner, op.Fence}
		case op.F == history.Break:
			w = endRequest{f: op.F, who: op.Value}
		default:
			continue
		}
		if _, ok := first[w]; !ok {
			first[w] = op.Time
		}
	}
	return first
}

// deaths returns when the process of each owner was killed.
func deaths(ops []history.Op) map[string]time.Duration {
	died := map[string]time.Duration{}
	for _, op := range ops {
		if op.F == history.Death {
			died[op.Owner] = op.Time
		}
	}
	return died
}

// faults counts the faults that were injected and healed, in Result.Looked. If faults were requested
// and the count is 0, the run is undecided: see Check.needsData.
func faults(in Input) Result {
	r := Result{Verdict: Pass}
	if !in.End.Nemesis {
		r.Looked = 1
	}
	for _, op := range in.Ops {
		if op.Process == history.Nemesis && op.Type == history.OK {
			r.Looked++
		}
	}
	return r
}

// digests checks that the tables of all nodes are equal at the same log index.
func digests(end End) Result {
	r := Result{Verdict: Pass, Looked: len(end.Digests)}
	if !end.Agree || len(end.Digests) == 0 {
		r.Verdict = Undecided
		r.Problems = []string{fmt.Sprintf("the nodes were never at the same log index: %+v", end.Digests)}
		return r
	}
	for _, d := range end.Digests[1:] {
		if o := end.Digests[0]; d.Digest != o.Digest {
			r.problem(0, "at index %d, %s has the digest %s, but %s has %s", d.Index, o.Node, o.Digest, d.Node, d.Digest)
		}
	}
	return r
}

// leftovers checks that no hold and no waiter is left after all clients have stopped.
func leftovers(end End) Result {
	r := Result{Verdict: Pass, Looked: 1}
	for _, k := range end.Kept {
		r.problem(0, "%s", k)
	}
	return r
}

const (
	// recoverWithin limits the time from the last heal until all nodes serve.
	recoverWithin = 20 * time.Second
	// worksWithin limits the time from the last heal until some client gets a lock.
	worksWithin = 15 * time.Second
)

// recovery checks that all nodes serve soon after the last heal, and that clients get locks
// again.
func recovery(in Input, pairs []history.Pair) Result {
	r := Result{Verdict: Pass, Looked: 1}
	if in.End.Recover == 0 || in.End.Recover > recoverWithin {
		r.problem(0, "not all nodes served within %v of the last heal", recoverWithin)
	}
	healed := in.End.Healed
	first := history.Forever
	for _, p := range pairs {
		if granted(p) && p.Return.Time > healed {
			first = min(first, p.Return.Time)
		}
	}
	if first > healed+worksWithin {
		r.problem(0, "no client got a lock within %v of the last heal (at %v)", worksWithin, healed)
	}
	return r
}

// fullDiskGrace is how long a leader may refuse new holds after its disk became full. By then
// another server leads.
const fullDiskGrace = 4 * time.Second

// refusals checks that no acquire is refused, except just after a node's disk was filled.
func refusals(in Input, pairs []history.Pair) Result {
	r := Result{Verdict: Pass}
	var fills []time.Duration
	for _, op := range in.Ops {
		if op.Process == history.Nemesis && op.Type == history.Invoke && op.F == "full" {
			fills = append(fills, op.Time)
		}
	}
	for _, p := range pairs {
		if p.Call.F != history.Acquire {
			continue
		}
		r.Looked++
		excused := slices.ContainsFunc(fills, func(t time.Duration) bool { return p.Call.Time >= t-time.Second && p.Return.Time <= t+fullDiskGrace })
		if p.Type() == history.Fail && !slices.Contains([]string{history.Busy, history.Unsent, history.Skipped}, p.Return.Error) && !excused {
			r.problem(p.Return.Index, "op %d was refused at %v: %s", p.Return.Index, p.Return.Time, p.Return.Error)
		}
	}
	return r
}

// processes checks that no server ended unexpectedly, panicked or had a data race.
func processes(end End) Result {
	r := Result{Verdict: Pass, Looked: 1}
	for _, l := range slices.Concat(end.Ended, end.Logs) {
		r.problem(0, "%s", strings.TrimSpace(l))
	}
	return r
}

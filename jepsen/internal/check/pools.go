package check

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

func isPoolsRun(s *runData) bool { return s.End.Workload == "pools" }

// hasFixedRoom says whether each request shows how many holders its lock admits.
func hasFixedRoom(s *runData) bool { return seesRequests(s) && !isPoolsRun(s) }

// slotGrant is a grant of slots, and what the clients know about its moment.
type slotGrant struct {
	certainHold
	lock   string
	at     interval      // the grant was made within this time
	beside []certainHold // these holds certainly existed then
}

// slotGrants lists the grants that clients were told of. Fences give their order. An earlier hold
// certainly existed at a grant if the harness did nothing to end it before the grant's answer.
func slotGrants(s *runData) (all []slotGrant) {
	for lock, holds := range certainHolds(s.Input, s.pairs) {
		slices.SortFunc(holds, func(a, b certainHold) int { return cmp.Compare(a.pair.Return.Fence, b.pair.Return.Fence) })
		var earliest time.Duration
		var open []certainHold
		for _, h := range holds {
			earliest = max(earliest, h.pair.Call.Time)
			open = slices.DeleteFunc(open, func(o certainHold) bool { return o.to <= earliest })
			beside := slices.DeleteFunc(slices.Clone(open), func(o certainHold) bool { return o.to <= h.from })
			all, open = append(all, slotGrant{h, lock, interval{earliest, h.from}, beside}), append(open, h)
		}
	}
	slices.SortFunc(all, func(a, b slotGrant) int { return cmp.Compare(a.pair.Return.Index, b.pair.Return.Index) })
	return all
}

// distinctSlots checks that each grant has as many numbers as it takes, and that no other hold has one of them.
func distinctSlots(s *runData) Result {
	r := Result{Verdict: Pass}
	for _, g := range slotGrants(s) {
		r.Looked++
		got := g.pair.Return.Part(g.lock)
		if take := g.pair.Call.Part(g.lock).Take; len(got.Numbers) != take || len(slices.Compact(slices.Sorted(slices.Values(got.Numbers)))) != take {
			r.problem(g.pair.Return.Index, "%v took %d slots of %s, and got the numbers %v", g.certainHold, take, g.lock, got.Numbers)
		}
		for _, o := range g.beside {
			if held := o.pair.Return.Part(g.lock).Numbers; slices.ContainsFunc(held, func(n int) bool { return slices.Contains(got.Numbers, n) }) {
				r.problem(g.pair.Return.Index, "%v got the slots %v of %s while %v had %v", g.certainHold, got.Numbers, g.lock, o, held)
			}
		}
	}
	return r
}

// countsRespected checks each grant against the largest count that may have applied to it.
func countsRespected(s *runData) Result {
	r := Result{Verdict: Pass}
	changes := map[string][]history.Pair{} // by lock
	for _, p := range s.pairs {
		if p.Call.F == history.Count && p.Type() != history.Fail && len(p.Call.Locks) == 1 {
			changes[p.Call.Locks[0]] = append(changes[p.Call.Locks[0]], p)
		}
	}
	for _, g := range slotGrants(s) {
		r.Looked++
		used, smallest, count := g.pair.Call.Part(g.lock).Take, g.slots, 0
		for _, o := range g.beside {
			used, smallest = used+o.pair.Call.Part(g.lock).Take, min(smallest, o.slots)
		}
		for _, stored := range possibleCounts(changes[g.lock], g.at) {
			count = max(count, cmp.Or(stored, smallest))
		}
		if got := g.pair.Return.Part(g.lock); used > count || slices.ContainsFunc(got.Numbers, func(n int) bool { return n < 0 || n >= count }) {
			r.problem(g.pair.Return.Index, "%v got the slots %v of %s, so %d were in use, but the count was at most %d", g.certainHold, got.Numbers, g.lock, used, count)
		}
	}
	return r
}

// possibleCounts returns the counts that a lock may have had stored at some moment of a time. 0 stands for none.
func possibleCounts(changes []history.Pair, at interval) (counts []int) {
	overwritten := time.Duration(-1) // changes that ended before this time no longer apply
	for _, c := range changes {
		if c.End() < at.from {
			overwritten = max(overwritten, c.Call.Time)
		}
	}
	if overwritten < 0 {
		counts = append(counts, 0)
	}
	for _, c := range changes {
		if c.Call.Time <= at.to && c.End() >= overwritten {
			counts = append(counts, c.Call.Slots)
		}
	}
	return counts
}

// stopsRespected checks that no grant has a slot that was certainly stopped. It counts the grants beside such a slot.
func stopsRespected(s *runData) Result {
	r := Result{Verdict: Pass}
	stops, resumes := map[string][]history.Pair{}, map[string][]history.Pair{} // by lock
	for _, p := range s.pairs {
		switch {
		case len(p.Call.Locks) != 1 || len(p.Call.Numbers) != 1:
		case p.Call.F == history.StopSlot && p.Type() == history.OK:
			stops[p.Call.Locks[0]] = append(stops[p.Call.Locks[0]], p)
		case p.Call.F == history.ResumeSlot && p.Type() != history.Fail:
			resumes[p.Call.Locks[0]] = append(resumes[p.Call.Locks[0]], p)
		}
	}
	grants := slotGrants(s)
	for _, lock := range slices.Sorted(maps.Keys(stops)) {
		for _, stop := range stops[lock] {
			slot, certain := stop.Call.Numbers[0], certainStop(stop, resumes[lock])
			for i := range grants {
				g := &grants[i]
				if g.at.from <= certain.from || g.at.to >= certain.to || g.lock != lock {
					continue
				}
				r.Looked++
				if slices.Contains(g.pair.Return.Part(lock).Numbers, slot) {
					r.problem(g.pair.Return.Index, "%v got the stopped slot %d of %s", g.certainHold, slot, lock)
				}
			}
		}
	}
	return r
}

// certainStop returns the time from the answer to a stop until the first resume that may have followed it.
func certainStop(stop history.Pair, resumes []history.Pair) interval {
	certain := interval{stop.End(), math.MaxInt64}
	for _, p := range resumes {
		if p.Call.Numbers[0] == stop.Call.Numbers[0] && p.End() >= stop.Call.Time {
			certain.to = min(certain.to, p.Call.Time)
		}
	}
	return certain
}

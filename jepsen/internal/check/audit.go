package check

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// audit combines the event streams of all servers.
type audit struct {
	grants     map[uint64]history.Event   // by fence: the earliest "granted" event
	ends       map[uint64]history.Event   // by fence: the earliest "released" event
	passedOver map[waiterKey][]fenceRange // by waiter: the grants that were allowed to overtake it

	byLock  map[string][]uint64        // fences in rising order
	byOwner map[string][]history.Event // grants in rising order of fences
	// complete says that the streams contain every fence ever granted. If it is set, a fence that
	// is missing from audit.grants was never granted.
	complete  bool
	missing   int // number of fences that no stream reported
	segments  []segment
	lastFence uint64 // the highest fence in any stream
}

// segment is a stretch of one node's event stream that has no gap.
type segment struct {
	fences map[uint64]bool // the fences of its "granted" events
	final  bool            // the node's last segment
}

// splitAtGaps splits each node's stream wherever events may be missing: where the stream was
// reopened, and where it skipped fences. A node skips fences when it receives a snapshot.
func splitAtGaps(events []history.Event) (all []segment) {
	current, last := map[string]int{}, map[string]uint64{} // by node: index into all; last fence
	for _, e := range events {
		i, ok := current[e.Node]
		skipped := e.Kind == "granted" && ok && last[e.Node] != 0 && e.Fence != last[e.Node]+1
		if !ok || e.Gap || skipped {
			if ok {
				all[i].final = false
			}
			i = len(all)
			current[e.Node], last[e.Node] = i, 0
			all = append(all, segment{fences: map[uint64]bool{}, final: true})
		}
		if e.Kind == "granted" {
			all[i].fences[e.Fence] = true
			last[e.Node] = e.Fence
		}
	}
	return all
}

// sawAllBetween says whether some node's stream has no gap between the grants of fence and next.
// Such a stream has reported every release between the two grants. If next is 0, the stream must
// have no gap from the grant of fence to the end of the run.
func (a *audit) sawAllBetween(fence, next uint64) bool {
	return slices.ContainsFunc(a.segments, func(s segment) bool {
		switch {
		case !s.fences[fence]:
			return false
		case next == 0:
			return s.final && s.fences[a.lastFence]
		}
		return s.fences[next]
	})
}

// mayHaveEndedUnseen says whether the hold of the acquire p may have ended without an event in any
// stream. That is impossible if some stream has no gap for as long as the hold can have lasted. An
// exclusive hold lasts at most until the lock's next grant. A shared hold or a slot can last until
// the end of the run. A hold of several locks ends as a whole, so it must have ended before the
// next grant of each of them.
func (a *audit) mayHaveEndedUnseen(p history.Pair) bool {
	if _, seen := a.ends[p.Return.Fence]; seen {
		return false
	}
	return !slices.ContainsFunc(p.Return.Locks, func(l string) bool {
		next := uint64(0)
		if p.Call.Mode == "" {
			next = a.nextFence(l, p.Return.Fence)
		}
		return a.sawAllBetween(p.Return.Fence, next)
	})
}

// nextFence returns the next fence after the given one that was granted for a lock, or 0 if
// there was none.
func (a *audit) nextFence(lock string, fence uint64) uint64 {
	all := a.byLock[lock]
	i, found := slices.BinarySearch(all, fence)
	if found {
		i++
	}
	if i == len(all) {
		return 0
	}
	return all[i]
}

// grantsOf returns the reported grants that may belong to the acquire p, by fence.
func (a *audit) grantsOf(p history.Pair) map[uint64]history.Event {
	all := map[uint64]history.Event{}
	if granted(p) {
		if e, ok := a.grants[p.Return.Fence]; ok {
			all[e.Fence] = e
		}
		return all
	}
	for _, e := range a.byOwner[p.Call.Owner] {
		if e.Time >= p.Call.Time && slices.ContainsFunc(e.Locks, func(l string) bool { return slices.Contains(p.Call.Locks, l) }) {
			all[e.Fence] = e
		}
	}
	return all
}

// newAudit indexes the events. last is the last fence that the cluster granted, or 0 if unknown.
func newAudit(events []history.Event, last uint64) *audit {
	a := &audit{
		grants: map[uint64]history.Event{}, ends: map[uint64]history.Event{}, passedOver: passedOverRanges(events),
		segments: splitAtGaps(events), byLock: map[string][]uint64{}, byOwner: map[string][]history.Event{},
	}
	for _, e := range events {
		m := a.grants
		switch e.Kind {
		case "released":
			m = a.ends
		case "granted":
		default:
			continue
		}
		if o, ok := m[e.Fence]; !ok || e.Time < o.Time {
			m[e.Fence] = e
		}
	}
	for f, e := range a.grants {
		a.lastFence = max(a.lastFence, f)
		a.byOwner[e.Owner] = append(a.byOwner[e.Owner], e)
		for _, l := range e.Locks {
			a.byLock[l] = append(a.byLock[l], f)
		}
	}
	for _, list := range a.byLock {
		slices.Sort(list)
	}
	for _, list := range a.byOwner {
		slices.SortFunc(list, func(x, y history.Event) int { return cmp.Compare(x.Fence, y.Fence) })
	}
	for f := uint64(1); f <= last; f++ {
		if _, ok := a.grants[f]; !ok {
			a.missing++
		}
	}
	a.complete = last > 0 && a.missing == 0 // if last is 0, the number of grants is unknown
	return a
}

// streams checks that the servers report the same events. The fences must rise within each stream,
// and all streams must agree on the grant and the release of each fence.
func streams(events []history.Event, a *audit) Result {
	r := Result{Verdict: Pass}
	last := map[string]uint64{}
	for _, e := range events {
		if e.Gap {
			delete(last, e.Node) // a new stream may repeat earlier events
			continue
		}
		r.Looked++
		switch e.Kind {
		case "granted":
			if e.Fence <= last[e.Node] {
				r.problem(0, "%s reports fence %d after %d", e.Node, e.Fence, last[e.Node])
			}
			last[e.Node] = e.Fence
			if o := a.grants[e.Fence]; describeEvent(o) != describeEvent(e) {
				r.problem(0, "fence %d: %s reports %s, but %s reports %s", e.Fence, o.Node, describeEvent(o), e.Node, describeEvent(e))
			}
		case "released":
			if o := a.ends[e.Fence]; describeEvent(o) != describeEvent(e) {
				r.problem(0, "fence %d: %s reports %s, but %s reports %s", e.Fence, o.Node, describeEvent(o), e.Node, describeEvent(e))
			}
		}
	}
	return r
}

func describeEvent(e history.Event) string {
	return fmt.Sprintf("%s %v %s %s %s %s @%d", e.Kind, e.Locks, e.Owner, e.Mode, e.Cause, e.By, e.At)
}

// acknowledged checks that the servers really granted what clients were told.
func acknowledged(pairs []history.Pair, a *audit) Result {
	r := Result{Verdict: Pass}
	for _, p := range pairs {
		if !granted(p) {
			continue
		}
		e, ok := a.grants[p.Return.Fence]
		switch {
		case !ok && a.complete:
			r.problem(p.Return.Index, "op %d: %s was granted fence %d, which the servers never granted", p.Return.Index, p.Call.Owner, p.Return.Fence)
		case !ok:
			continue // the event may be in a gap of the streams
		case e.Owner != p.Call.Owner || !slices.Equal(e.Locks, p.Return.Locks):
			r.problem(p.Return.Index, "op %d: fence %d was granted to %s for %v, but the servers report %s", p.Return.Index, p.Return.Fence, p.Call.Owner, p.Return.Locks, describeEvent(e))
		case e.Time < p.Call.Time:
			r.problem(p.Return.Index, "op %d: fence %d was granted at %v, before %s asked at %v", p.Return.Index, p.Return.Fence, e.Time, p.Call.Owner, p.Call.Time)
		}
		r.Looked++
	}
	return r
}

// waiterKey names a waiter: a user in the queue of a lock.
type waiterKey struct{ owner, lock string }

// fenceRange is a range of granted fences, including both ends.
type fenceRange struct{ first, last uint64 }

// passedOverRanges finds the fences that were granted while a waiter's node was disconnected. These
// grants are allowed to overtake the waiter. The event "away" opens a range, and the range closes
// when the node is back or the waiter is withdrawn or superseded. The range starts after the stream's
// last grant before "away". It is dropped if it never closes, or if the stream reports lost events
// between that grant and the close.
//
// A server ends its streams when it receives a snapshot, so Event.Gap marks that loss too. A jump in
// the fences without this marker leaves the range open. [queue] treats such a jump as a gap, which
// only makes that check more lenient. Doing so here would drop the range, and valid grants would be
// reported as violations.
func passedOverRanges(events []history.Event) map[waiterKey][]fenceRange {
	type nodeTicket struct {
		node   string
		number uint64
	}
	fence, disconnectedFrom := map[string]uint64{}, map[nodeTicket]uint64{}
	afterGap := map[string]bool{} // nodes whose last fence is unknown
	spans := map[waiterKey][]fenceRange{}
	for _, e := range events {
		t := nodeTicket{e.Node, e.Ticket}
		switch {
		case e.Gap:
			afterGap[e.Node] = true
			for o := range disconnectedFrom {
				if o.node == e.Node {
					delete(disconnectedFrom, o)
				}
			}
		case e.Kind == "granted":
			fence[e.Node], afterGap[e.Node] = e.Fence, false
		case e.Kind == "away" && !afterGap[e.Node]:
			disconnectedFrom[t] = fence[e.Node] + 1
		case e.Kind == "back", dropsWaiter(e):
			if from, ok := disconnectedFrom[t]; ok && from <= fence[e.Node] {
				for _, l := range e.Locks {
					spans[waiterKey{e.Owner, l}] = append(spans[waiterKey{e.Owner, l}], fenceRange{from, fence[e.Node]})
				}
			}
			delete(disconnectedFrom, t)
		}
	}
	return spans
}

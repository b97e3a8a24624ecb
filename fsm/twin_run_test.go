package fsm

import (
	"cmp"
	"slices"
)

// queueOrder compares two waiters: a step of priority is worth a minute of waiting.
func queueOrder(a, b Wait) int {
	since := func(w Wait) int { return int(w.Since) - 60_000*int(w.Request.Priority) }
	return cmp.Or(cmp.Compare(since(a), since(b)), cmp.Compare(a.Ticket, b.Ticket))
}

// queue returns all waiters in the order of the queues.
func (t *twin) queue() []Wait { return slices.SortedFunc(slices.Values(t.waits), queueOrder) }

// elapsed is the twin's version of Moment.Until.
func elapsed(from, to Moment) Millis {
	span := max(0, int(to.Table)-int(from.Table))
	if from.Unix != 0 {
		span = max(span, int(to.Unix)-int(from.Unix))
	}
	return Millis(span)
}

// record remembers the run of a hold that has ended. The twin never forgets a run.
func (t *twin) record(h Hold, cause Cause, exit Exit) {
	if h.Run == nil || cause == CauseUndelivered || exit == ExitNotRun {
		return
	}
	for _, name := range h.Locks {
		t.runs[name] = append(t.runs[name], Run{
			Start: *h.Run, Fence: h.Fence, Owner: h.Owner, ID: h.ID, Host: h.Process.Host, Took: elapsed(h.Run.At, Moment{t.now, t.unix}), Cause: cause, Exit: exit,
		})
	}
	t.skip()
}

// lastRuns returns the runs of a lock that the real table shows.
func (t *twin) lastRuns(name string) []Run { return t.runs[name][max(0, len(t.runs[name])-10):] }

func (t *twin) recordLate(c Release) {
	for _, name := range c.Locks {
		for i, r := range t.lastRuns(name) {
			if r.Fence == c.Fence && r.Owner == c.Owner && r.Exit == ExitUnknown && c.Exit != ExitNotRun {
				t.lastRuns(name)[i].Exit = c.Exit
			}
		}
		t.skip()
	}
	t.settle()
}

// ran reports whether a request with Once is skipped because its job has run recently, and
// returns the owner of that run. Like the real table, it looks at the current run first, and then
// at the latest ended one.
func (t *twin) ran(w Wait) (owner string, skip bool) {
	a := w.Request
	if a.Once == 0 {
		return "", false
	}
	for _, h := range t.holds {
		if h.Run != nil && h.Run.Once && (h.Run.Sure || !a.Block) && !a.Retry && h.Locks[0] == a.Locks[0] && elapsed(h.Run.At, w.Asked) < a.Once {
			return h.Owner, true
		}
	}
	for _, r := range slices.Backward(t.runs[a.Locks[0]]) {
		if r.Once && (!a.Retry || r.Exit == Exited(0)) {
			unheard := a.Turn > 1 && r.Owner == a.Owner && r.ID == a.ID && a.ID != RequestID{}
			return r.Owner, !unheard && elapsed(r.At, w.Asked) < a.Once
		}
	}
	return "", false
}

// skip ends all waiters that must be skipped because of a run.
func (t *twin) skip() {
	for _, w := range t.queue() {
		if owner, skip := t.ran(w); skip {
			t.leave(w, EventWithdrawn, CauseSkipped)
			t.events[len(t.events)-1].By = owner
		}
	}
}

// twinClaim names a hold or a waiter.
type twinClaim struct {
	fence  Fence
	ticket Ticket
}

// inCycle reports whether the waiter with a ticket is part of a deadlock. If isNew, the waiter
// counts as queued even if its node is disconnected or its host is drained.
func (t *twin) inCycle(ticket Ticket, isNew bool) bool {
	away := func(w Wait) bool { return t.away(w) && !(isNew && w.Ticket == ticket) }
	ends := map[twinClaim]bool{}
	// blockers returns the claims that keep c from ending, except those that are known to end.
	blockers := func(c twinClaim) (all []twinClaim) {
		for _, w := range t.waits {
			for _, h := range t.holds {
				if h.Fence == c.fence && slices.Contains(w.Request.Inside, Outer{h.Fence, h.ID}) && !ends[twinClaim{ticket: w.Ticket}] {
					all = append(all, twinClaim{ticket: w.Ticket})
				}
			}
			if w.Ticket != c.ticket {
				continue
			}
			open := 0
			for _, name := range w.Request.Locks {
				var found []twinClaim
				shares := false
				for _, h := range t.holds {
					if slices.Contains(h.Locks, name) && !ends[twinClaim{fence: h.Fence}] {
						found, shares = append(found, twinClaim{fence: h.Fence}), h.Mode == w.Request.Mode && h.Mode != Exclusive
					}
				}
				if shares && (w.Request.Mode == Shared || t.mayFit(w.Request, name, found)) {
					found = nil
				}
				for _, o := range t.waits {
					if queueOrder(o, w) < 0 && !away(o) && !away(w) && slices.Contains(o.Request.Locks, name) && !ends[twinClaim{ticket: o.Ticket}] {
						found = append(found, twinClaim{ticket: o.Ticket})
					}
				}
				if len(found) == 0 {
					open++
				}
				if open == wantedNames(w.Request) {
					return nil
				}
				all = append(all, found...)
			}
		}
		return all
	}
	var claims []twinClaim
	for _, h := range t.holds {
		claims = append(claims, twinClaim{fence: h.Fence})
	}
	for _, w := range t.waits {
		claims = append(claims, twinClaim{ticket: w.Ticket})
	}
	for before := -1; before != len(ends); {
		before = len(ends)
		for _, c := range claims {
			if !ends[c] && len(blockers(c)) == 0 {
				ends[c] = true
			}
		}
	}
	reached := blockers(twinClaim{ticket: ticket})
	for i := 0; i < len(reached); i++ {
		for _, c := range blockers(reached[i]) {
			if !slices.Contains(reached, c) {
				reached = append(reached, c)
			}
		}
	}
	return slices.Contains(reached, twinClaim{ticket: ticket})
}

// twinCycle stands for the text of a cycle, which the twin does not make.
const twinCycle = "a cycle"

// cycle returns the Reason of the result for a waiter.
func (t *twin) cycle(w Wait, isNew bool) string {
	if len(w.Request.Inside) > 0 && t.inCycle(w.Ticket, isNew) {
		return twinCycle
	}
	return ""
}

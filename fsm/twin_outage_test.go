package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/internal/rules/fact"
)

// addOutages adds the commands and fields of FormatOutages.
func (s *script) addOutages(c Command) Command {
	if !s.outages {
		return c
	}
	switch c := c.(type) {
	case Acquire:
		c.Returned = s.next(2) == 0
		return c
	case Renew:
		c.PinnedBy = [...]string{"", "sudo", "su"}[s.next(3)]
		if s.table.format >= formatFacts {
			c.PinKind = [...]fact.Pin{"", fact.PinProcess, fact.PinWrites}[s.next(3)]
		}
		return c
	case Vouch:
		switch pauses := s.table.pauses; {
		case s.next(3) == 0:
			return NodeReturned{}
		case s.next(6) == 0:
			h := s.table.Hold(c.Fences[0])
			return Forget{Origins: []Origin{h.Process.Origin()}, Fence: h.Fence, Wait: s.next(4) != 0}
		case s.table.format >= formatUnsure && s.next(2) == 0:
			return Unsure{c.Fences[0], s.table.Hold(c.Fences[0]).Process, [...]string{"", "why", "why"}[s.next(3)]}
		case len(pauses) > 0:
			return Reclaim{pauses[0].Scope, pauses[0].Name}
		}
	}
	return c
}

func (t *twin) outageCommand(ask Ask, c Command) Result {
	if f, ok := c.(Forget); t.format < 7 && (!ok || f.Wait) {
		return Result{Code: Refused}
	}
	switch c := c.(type) {
	case NodeReturned:
		for i, n := range t.nodes {
			if n.Incarnation == ask.Node {
				t.nodes[i].Returned = t.now
			}
		}
		for i, w := range t.waits {
			if w.Ask.Node == ask.Node && ask.Node != 0 {
				t.waits[i].Returned = t.now
			}
		}
	case Reclaim:
		if !slices.Contains(t.pauses, Unpause(c)) {
			return Result{Code: NotHeld}
		}
		t.reclaim(c)
	case Forget:
		t.forget(c)
	}
	t.settle()
	return Result{}
}

func (t *twin) reclaim(c Reclaim) {
	only := twin{pauses: []Unpause{Unpause(c)}}
	t.reclaimIf(func(h *Hold) bool { return only.drained(h.Process) || slices.ContainsFunc(h.Locks, only.paused) })
}

func (t *twin) reclaimIf(covered func(*Hold) bool) {
	for _, old := range slices.Clone(t.holds) {
		switch h := t.hold(old.Fence); {
		case h == nil || !covered(h):
		case h.Contact == ContactForfeit:
			t.drop(*h, CauseFailover, "")
		case h.Contact == ContactUnwanted:
			h.Contact = ContactWanted
			h.setDue(t.now + twinHeadStart(*h) + 1)
		}
	}
}

func (t *twin) forget(c Forget) {
	meant := func(p Process) bool { return p.Host != "" && slices.Contains(c.Origins, p.Origin()) }
	for _, w := range slices.Clone(t.waits) {
		if meant(w.Request.Process) {
			t.leave(w, EventWithdrawn, CauseBroken)
		}
	}
	for _, old := range slices.Clone(t.holds) {
		switch h := t.hold(old.Fence); {
		case h == nil || h.Fence > c.Fence || h.Suspended != nil || h.reserved() || !meant(h.Process):
		case h.Resumed != nil && h.Ending == nil:
			t.suspend(slices.IndexFunc(t.holds, func(o Hold) bool { return o.Fence == h.Fence }), *h.Resumed, CauseProcessGone)
		case c.Wait && !(twinAwaits(*h) && h.Pin.Pinned) && h.Failover != 0 && t.now <= h.Renewed+h.Failover:
			h.Notice = max(h.Notice, 1)
			t.noticeBreak(*h, c.By, false)
		default:
			t.drop(*h, CauseBroken, c.By)
		}
	}
}

// spared returns the hold with its time counted from a return, and whether that changes anything.
func (t *twin) spared(h Hold, returned Millis) (Hold, bool) {
	end := returned + h.Failover
	switch {
	case returned <= h.Renewed || end < t.now || h.Ending != nil && !h.GivingWay():
		return h, false
	case end-t.now >= min(h.Failover/2, 2000+twinHeadStart(h)):
		h.Contact, h.Renewed = ContactFresh, returned
		h.setDue(0)
	default:
		h.Contact = ContactWanted
		h.setDue(max(end, t.now+twinHeadStart(h)) + 1)
	}
	return h, true
}

// sparedByWaiters is spared for the waiter that has been in contact the longest.
func (t *twin) sparedByWaiters(h Hold) (Hold, bool) { return t.spared(h, t.firstReturn(h)) }

func (t *twin) firstReturn(h Hold) Millis {
	var returns []Millis
	for _, w := range t.waits {
		if meet(t.waitsIn(w), t.holdsIn(h)) {
			returns = append(returns, w.Returned)
		}
	}
	if returns == nil {
		return 0
	}
	return slices.Min(returns)
}

func (t *twin) spareUnwanted(w Wait) {
	for i, h := range t.holds {
		if h.Contact == ContactUnwanted && meet(t.holdsIn(h), t.waitsIn(w)) {
			t.holds[i], _ = t.spared(h, w.Returned)
		}
	}
}

func (t *twin) spareForfeit(w Wait) {
	queued := t.queuedLocks()
	for i, h := range t.holds {
		if t.format >= 12 && w.Request.Block && h.Contact == ContactForfeit && meet(t.holdsIn(h), t.waitsIn(w)) && !meet(t.holdsIn(h), queued) {
			t.holds[i], _ = t.spared(h, w.Returned)
		}
	}
}

// comeBack handles the chosen waiters, which have been passed over. queued is queuedLocks before their return.
func (t *twin) comeBack(queued []string, chosen func(Wait) bool) {
	for i, h := range t.holds {
		returns := func(w Wait) bool { return chosen(w) && meet(t.holdsIn(h), t.waitsIn(w)) }
		if t.format >= 8 && h.Contact == ContactForfeit && !meet(t.holdsIn(h), queued) && slices.ContainsFunc(t.waits, returns) {
			t.holds[i].Contact = ContactUnwanted
		}
	}
	before := slices.Clone(t.holds)
	for i, w := range t.waits {
		missed := func(h Hold) bool { return h.Contact == ContactUnwanted && meet(t.holdsIn(h), t.waitsIn(w)) }
		if t.format >= 7 && chosen(w) && slices.ContainsFunc(before, missed) {
			t.waits[i].Returned = t.now
			t.spareUnwanted(t.waits[i])
		}
	}
}

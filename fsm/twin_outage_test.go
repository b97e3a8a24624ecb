package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// addOutages adds the commands and fields of FormatOutages.
func (s *script) addOutages(c schema.Command) schema.Command {
	if !s.outages {
		return c
	}
	switch c := c.(type) {
	case schema.Acquire:
		c.Returned = s.next(2) == 0
		return c
	case schema.Renew:
		c.PinnedBy = [...]string{"", "sudo", "su"}[s.next(3)]
		if s.table.format >= schema.FormatFacts {
			c.PinKind = [...]fact.Pin{"", fact.PinProcess, fact.PinWrites}[s.next(3)]
		}
		return c
	case schema.Vouch:
		switch pauses := s.table.pauses; {
		case s.next(3) == 0:
			return schema.NodeReturned{}
		case s.next(6) == 0:
			h := s.table.Hold(c.Fences[0])
			return schema.Forget{Origins: []schema.Origin{h.Process.Origin()}, Fence: h.Fence, Wait: s.next(4) != 0}
		case s.table.format >= schema.FormatUnsure && s.next(2) == 0:
			return schema.Unsure{Fence: c.Fences[0], Process: s.table.Hold(c.Fences[0]).Process, Text: [...]string{"", "why", "why"}[s.next(3)]}
		case len(pauses) > 0:
			return schema.Reclaim{Scope: pauses[0].Scope, Name: pauses[0].Name}
		}
	}
	return c
}

func (t *twin) outageCommand(ask schema.Ask, c schema.Command) schema.Result {
	if f, ok := c.(schema.Forget); t.format < 7 && (!ok || f.Wait) {
		return schema.Result{Code: schema.Refused}
	}
	switch c := c.(type) {
	case schema.NodeReturned:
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
	case schema.Reclaim:
		if !slices.Contains(t.pauses, schema.Unpause(c)) {
			return schema.Result{Code: schema.NotHeld}
		}
		t.reclaim(c)
	case schema.Forget:
		t.forget(c)
	}
	t.settle()
	return schema.Result{}
}

func (t *twin) reclaim(c schema.Reclaim) {
	only := twin{pauses: []schema.Unpause{schema.Unpause(c)}}
	t.reclaimIf(func(h *schema.Hold) bool { return only.drained(h.Process) || slices.ContainsFunc(h.Locks, only.paused) })
}

func (t *twin) reclaimIf(covered func(*schema.Hold) bool) {
	for _, old := range slices.Clone(t.holds) {
		switch h := t.hold(old.Fence); {
		case h == nil || !covered(h):
		case h.Contact == schema.ContactForfeit:
			t.drop(*h, schema.CauseFailover, "")
		case h.Contact == schema.ContactUnwanted:
			h.Contact = schema.ContactWanted
			h.SetDue(t.now + twinHeadStart(*h) + 1)
		}
	}
}

func (t *twin) forget(c schema.Forget) {
	meant := func(p schema.Process) bool { return p.Host != "" && slices.Contains(c.Origins, p.Origin()) }
	for _, w := range slices.Clone(t.waits) {
		if meant(w.Request.Process) {
			t.leave(w, schema.EventWithdrawn, schema.CauseBroken)
		}
	}
	for _, old := range slices.Clone(t.holds) {
		switch h := t.hold(old.Fence); {
		case h == nil || h.Fence > c.Fence || h.Suspended != nil || h.IsReserved() || !meant(h.Process):
		case h.Resumed != nil && h.Ending == nil:
			t.suspend(slices.IndexFunc(t.holds, func(o schema.Hold) bool { return o.Fence == h.Fence }), *h.Resumed, schema.CauseProcessGone)
		case c.Wait && !(twinAwaits(*h) && h.Pin.Pinned) && h.Failover != 0 && t.now <= h.Renewed+h.Failover:
			h.Notice = max(h.Notice, 1)
			t.noticeBreak(*h, c.By, false)
		default:
			t.drop(*h, schema.CauseBroken, c.By)
		}
	}
}

// spared returns the hold with its time counted from a return, and whether that changes anything.
func (t *twin) spared(h schema.Hold, returned schema.Millis) (schema.Hold, bool) {
	end := returned + h.Failover
	switch {
	case returned <= h.Renewed || end < t.now || h.Ending != nil && !h.GivingWay():
		return h, false
	case end-t.now >= min(h.Failover/2, 2000+twinHeadStart(h)):
		h.Contact, h.Renewed = schema.ContactFresh, returned
		h.SetDue(0)
	default:
		h.Contact = schema.ContactWanted
		h.SetDue(max(end, t.now+twinHeadStart(h)) + 1)
	}
	return h, true
}

// sparedByWaiters is spared for the waiter that has been in contact the longest.
func (t *twin) sparedByWaiters(h schema.Hold) (schema.Hold, bool) {
	return t.spared(h, t.firstReturn(h))
}

func (t *twin) firstReturn(h schema.Hold) schema.Millis {
	var returns []schema.Millis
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

func (t *twin) spareUnwanted(w schema.Wait) {
	for i, h := range t.holds {
		if h.Contact == schema.ContactUnwanted && meet(t.holdsIn(h), t.waitsIn(w)) {
			t.holds[i], _ = t.spared(h, w.Returned)
		}
	}
}

func (t *twin) spareForfeit(w schema.Wait) {
	queued := t.queuedLocks()
	for i, h := range t.holds {
		if t.format >= 12 && w.Request.Block && h.Contact == schema.ContactForfeit && meet(t.holdsIn(h), t.waitsIn(w)) && !meet(t.holdsIn(h), queued) {
			t.holds[i], _ = t.spared(h, w.Returned)
		}
	}
}

// comeBack handles the chosen waiters, which have been passed over. queued is queuedLocks before their return.
func (t *twin) comeBack(queued []string, chosen func(schema.Wait) bool) {
	for i, h := range t.holds {
		returns := func(w schema.Wait) bool { return chosen(w) && meet(t.holdsIn(h), t.waitsIn(w)) }
		if t.format >= 8 && h.Contact == schema.ContactForfeit && !meet(t.holdsIn(h), queued) && slices.ContainsFunc(t.waits, returns) {
			t.holds[i].Contact = schema.ContactUnwanted
		}
	}
	before := slices.Clone(t.holds)
	for i, w := range t.waits {
		missed := func(h schema.Hold) bool {
			return h.Contact == schema.ContactUnwanted && meet(t.holdsIn(h), t.waitsIn(w))
		}
		if t.format >= 7 && chosen(w) && slices.ContainsFunc(before, missed) {
			t.waits[i].Returned = t.now
			t.spareUnwanted(t.waits[i])
		}
	}
}

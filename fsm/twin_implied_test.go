package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the twin's rules for steps under a ticket.

// addTicketSteps turns some commands into ordinary requests from inside a guest, and perhaps inside further holds.
func (s *script) addTicketSteps(c schema.Command) schema.Command {
	if _, joins := c.(schema.NodeJoin); joins || !s.guests || s.table.format < formatImpliedParts || s.next(3) != 0 {
		return c
	}
	holds := s.table.Snapshot().Holds()
	guests := slices.DeleteFunc(slices.Clone(holds), func(h *schema.Hold) bool { return !h.ShowsTicket() })
	if len(guests) == 0 {
		return c
	}
	g := guests[s.next(len(guests))]
	a := schema.Acquire{Owner: s.owner(), ID: schema.RequestID{byte(1 + s.next(8))}, Locks: s.locks(), Choice: schema.Choice(s.next(2)), Block: s.next(4) != 0, Process: s.process(), Mode: schema.Mode(s.next(3))}
	a.Notice, a.Inside = 40, []schema.Outer{g.AsOuter()}
	if s.next(2) == 0 {
		a.Locks = g.Locks[s.next(len(g.Locks)):]
	}
	if a.Mode == schema.Slots {
		a.Slots, a.Terms = 5, &schema.Terms{Take: uint32(1 + s.next(2))}
	}
	if inner := holds[s.next(len(holds))]; inner.Fence > g.Fence {
		a.Inside = append(a.Inside, inner.AsOuter())
	}
	return a
}

// implyPart returns the request for a part that a step under a ticket stands for.
func (t *twin) implyPart(a schema.Acquire) (_ schema.Acquire, isImplied bool) {
	hasHold := slices.ContainsFunc(t.holds, func(h schema.Hold) bool {
		return h.Owner == a.Owner && h.ID == a.ID && h.Under() == 0 && meet(h.Locks, a.Locks)
	})
	waits := slices.ContainsFunc(t.waits, func(w schema.Wait) bool {
		return w.Request.Owner == a.Owner && w.Request.ID == a.ID && w.Request.Parent() == 0 && meet(w.Request.Locks, a.Locks)
	})
	if t.format < 16 || a.Wants().Ticket != (schema.Ticket{}) || hasHold || waits {
		return a, false
	}
	var passed []string
	for _, o := range slices.Backward(a.Inside) {
		h := t.hold(o.Fence)
		if h == nil || h.ID != o.ID {
			continue
		}
		part, terms := a, a.Wants()
		isPool := func(name string) bool { return t.stored(name) > 0 }
		if a.Mode == schema.Exclusive && terms.Take > 0 && (len(a.Locks) == 1 || a.Choice == schema.All || slices.ContainsFunc(a.Locks, isPool)) {
			part.Mode = schema.Slots
		}
		needed := wantedNames(part)
		names := slices.DeleteFunc(slices.Clone(a.Locks), func(name string) bool {
			return slices.Contains(passed, name) || !slices.Contains(h.Locks, name) || !t.hasShare(h, name, part.ShareOf(name))
		})
		passed = append(passed, h.Locks...)
		terms.Ticket.Fence, terms.Newest, terms.Replace, terms.Take = h.Fence, false, false, max(terms.Take, uint32(1-min(1, len(a.Amounts))))
		if part.Mode != schema.Slots && a.Amounts == nil {
			part.Mode, part.Choice, terms.Take = schema.Exclusive, schema.Any, uint32(needed)
		}
		part.Locks, part.Terms, part.Yield, part.Age, part.Failover = names, &terms, schema.Yield{}, 0, a.Failover*min(1, a.Notice)
		part.Awaited = true
		canBeDivided := h.ShowsTicket() && h.Notice != 0 && h.ID != schema.RequestID{}
		if canBeDivided && len(names) >= needed && part.Validate() == nil {
			return part, true
		}
	}
	return a, false
}

func (t *twin) hasShare(h *schema.Hold, name string, want schema.Share) bool {
	slots, count := uint32(len(h.SlotsIn(name))), t.stored(name)
	isWhole := h.ShareOf(name).Mode == schema.Exclusive
	if want.Mode != schema.Slots {
		return isWhole && (slots == 0 || slots == count)
	}
	if count == 0 {
		count = want.Count
	}
	return want.Take <= slots || isWhole && slots == 0 && want.Take <= count
}

// blockingParts returns the parts that keep a waiter for a part from its locks, except those that are known to end.
func (t *twin) blockingParts(a schema.Acquire, ends map[twinClaim]bool) (all []twinClaim) {
	open := 0
	for _, name := range a.Locks {
		stock, take := t.stock(a, name), int(a.ShareOf(name).Take)
		var found []twinClaim
		free := len(stock)
		for _, h := range t.rivals(a, name) {
			if !ends[twinClaim{fence: h.Fence}] && (take == 0 || subset(h.SlotsIn(name), stock)) {
				found, free = append(found, twinClaim{fence: h.Fence}), free-len(h.SlotsIn(name))
				if len(h.SlotsIn(name)) == 0 {
					free = 0
				}
			}
		}
		if found == nil || take > 0 && (take <= free || take > len(stock)) {
			open++
		} else {
			all = append(all, found...)
		}
	}
	if t.format < 16 || open >= wantedNames(a) {
		return nil
	}
	return all
}

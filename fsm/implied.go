package fsm

// This file lets a step under a ticket use the locks of that ticket: see Guests in the package comment.

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// formatImpliedParts is the first format with View.implyPart, and with deadlocks that lead through parts.
// From it on, an ordinary request from inside a guest with a ticket can become an awaited inner guest.
const formatImpliedParts = 16

// implyPart turns an ordinary request from inside a guest into one for a part, if the guest has what it wants. So a
// script uses the locks of its ticket, and its parallel steps still exclude each other. It reports whether it has changed a.
func (m *View) implyPart(a *schema.Acquire) bool {
	if len(a.Inside) == 0 || len(m.guests) == 0 || m.format < formatImpliedParts || a.Wants().Ticket != (schema.Ticket{}) {
		return false
	}
	names := slices.Clone(a.Locks)
	for _, o := range slices.Backward(a.Inside) {
		c := m.finder().outerHold(o)
		if c == nil {
			continue
		}
		part, ok := m.asPartOf(*a, c.hold, names)
		if ok {
			*a = part
			return true
		}
		// A part of a hold further out might wait for this hold, although the lock has room elsewhere.
		names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(c.hold.Locks, name) })
	}
	return false
}

// isImpliedPart reports whether implyPart has made a request. A client asks for an awaited hold only together with Replace.
func (m *View) isImpliedPart(a *schema.Acquire) bool {
	t := a.Wants()
	return m.format >= formatImpliedParts && a.Awaited && !t.Replace && t.Ticket.Inner()
}

// pausesPart reports whether a pause keeps a request for a part from one lock. It stops a step under a ticket like any other step.
func (m *View) pausesPart(a *schema.Acquire, name string) bool {
	return len(m.pauses) > 0 && m.isImpliedPart(a) && m.pausedByName(name)
}

// asPartOf returns a as a request for a part of h, with some of these names. h must be a guest that can be divided.
func (m *View) asPartOf(a schema.Acquire, h *schema.Hold, names []string) (_ schema.Acquire, ok bool) {
	if !h.ShowsTicket() || h.Notice == 0 || h.ID == (schema.RequestID{}) {
		return a, false
	}
	m.resolveTake(&a, nil)
	needed := requestNames(&a)
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !m.coversShare(h, &a, name) })
	if len(names) < needed {
		return a, false
	}
	t := a.Wants()
	t.Ticket.Fence, t.Newest, t.Replace = h.Fence, false, false
	switch {
	case a.Mode == schema.Slots:
		t.Take = max(1, t.Take)
	case len(a.Amounts) == 0:
		t.Take = uint32(needed)
		a.Mode, a.Choice = schema.Exclusive, schema.Any // parts have no shared mode, and with All, Take would count slots
	}
	if a.Notice == 0 { // such a part cannot fail over
		a.Failover = 0
	}
	a.Awaited = true // the step may outlive its guest, and has not agreed to lose its lock with it
	a.Locks, a.Terms, a.Yield, a.Age = names, &t, schema.Yield{}, 0
	return a, a.Validate() == nil
}

// coversShare reports whether a hold has as much of one lock as a request wants.
func (m *View) coversShare(h *schema.Hold, a *schema.Acquire, name string) bool {
	has, wants, slots := h.ShareOf(name).Mode, a.ShareOf(name), len(h.SlotsIn(name))
	switch {
	case !slices.Contains(h.Locks, name), has == schema.Shared:
		return false
	case wants.Mode != schema.Slots:
		return has == schema.Exclusive && (slots == 0 || slots == int(m.pools.Count(name)))
	case has == schema.Exclusive && slots == 0:
		return wants.Take <= m.demand(a, name).count
	}
	return int(wants.Take) <= slots
}

// hasOrdinaryClaim reports whether a claimant holds or waits outside all parents. Its retry must find that claim again.
func hasOrdinaryClaim(held *claim, waits []*claim) bool {
	return held != nil && held.hold.Under() == 0 || slices.ContainsFunc(waits, func(c *claim) bool { return c.wait.Request.Parent() == 0 })
}

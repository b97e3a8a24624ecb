package fsm

import "slices"

// This file has the rule for a holder that another job tells to stop: see Awaited holds in the package comment.

// formatAwaited is the first format in which a pin, or Acquire.Awaited, makes a hold awaited.
const formatAwaited = 11

func (h *Hold) isInner() bool { return h.Detail != nil && h.Detail.Pass.inner() }

func (h *Hold) isAwaitedInner() bool { return h.isInner() && h.Detail.Awaited }

func (h *Hold) showsTicket() bool { return h.Under() != 0 && !h.isInner() }

// mustBecomeAwaited reports whether another job could end the hold, although no clock stops its work.
func (m *Machine) mustBecomeAwaited(h *Hold) bool {
	if m.format < formatAwaited || h.Detail == nil || h.Detail.Awaited {
		return false
	}
	unstoppable := h.Pin.Pinned || h.Stranded()
	dependsOnOthers := h.Detail.Replace || h.Under() != 0
	return unstoppable && dependsOnOthers
}

// awaitIfPinned sees each new state of a hold before the table does. The mark outlasts the pin, because the
// renewal that removes the pin may be the first to tell the holder of its notice.
func (m *Machine) awaitIfPinned(h *Hold) {
	if m.mustBecomeAwaited(h) {
		d := *h.Detail
		d.Awaited, h.Detail = true, &d
	}
}

// beginAwaiting is the change to formatAwaited.
func (m *Machine) beginAwaiting() {
	for _, c := range m.holds.claims {
		if m.mustBecomeAwaited(c.hold) {
			m.replaceHold(c, new(*c.hold))
		}
	}
}

// awaited reports whether the hold outlasts its notice.
func (h *Hold) awaited() bool {
	switch {
	case h.Detail == nil || !h.Detail.Awaited:
		return false
	case h.showsTicket():
		return true
	case h.Ending == nil:
		return false
	case h.isInner():
		return h.Ending.Cause != CauseBroken
	}
	return h.Ending.Cause == CauseReplaced
}

// awaitedTime is EndingTime for an awaited hold. Only the holder's own clock stops it without
// contact: it pauses after its Failover, and ends after its Limit.
func (h *Hold) awaitedTime() Millis {
	if h.Failover != 0 && !h.Pin.Pinned {
		return max(h.Notice, h.Ending.until(h.Renewed+h.Failover))
	}
	return h.limitedTime()
}

// limitedTime is EndingTime if only the hold's Limit counts.
func (h *Hold) limitedTime() Millis {
	if h.Limit != 0 && h.Limit < maxTime {
		return h.Ending.until(max(h.Granted+h.Limit, h.Renewed)) + h.Notice
	}
	return 0
}

func (e *Ending) until(at Millis) Millis { return max(at, e.At) - e.At }

// takesNotice reports whether a notice with this cause counts. It replaces only an earlier one that is milder.
func (h *Hold) takesNotice(cause Cause) bool {
	switch {
	case h.Ending == nil:
		return true
	case h.GivingWay():
		return !cause.GivesWay()
	}
	return cause == CauseBroken && h.awaited() && !h.showsTicket()
}

// outlastsParent reports whether a guest would make its parent linger.
func (m *Machine) outlastsParent(g *claim) bool {
	return g.hold.showsTicket() || g.hold.Detail.Awaited || m.wouldLinger(g)
}

func (m *Machine) wouldLinger(c *claim) bool {
	return slices.ContainsFunc(m.guests[c.hold.Fence], m.outlastsParent)
}

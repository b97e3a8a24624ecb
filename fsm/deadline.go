package fsm

import "math"

// expiry returns the first timestamp at which span has certainly passed since from. That is
// from+span+1, because timestamps are rounded down: an event stamped 10 may have happened at 10.9,
// and nothing may end early. ok is false if span is 0 or the sum overflows; both mean never.
func expiry(from, span Millis) (at Millis, ok bool) {
	if span == 0 || span >= math.MaxUint64-from {
		return 0, false
	}
	return from + span + 1, true
}

// Deadline returns when the hold ends by itself, begins to end, gets ripe, or changes its Contact;
// ok is false if it does none of these.
func (h *Hold) Deadline() (at Millis, ok bool) {
	at, cause := h.deadline()
	return at, cause != CauseNone
}

// deadline returns the earliest of the hold's deadlines and its cause, or CauseNone.
func (h *Hold) deadline() (first Millis, why Cause) {
	consider := func(from, span Millis, cause Cause) {
		if at, ok := expiry(from, span); ok && (why == CauseNone || at < first) {
			first, why = at, cause
		}
	}
	if h.Ending == nil || h.GivingWay() && !h.reserved() {
		consider(h.Granted, h.Limit, CauseLimit)
	} else {
		consider(h.Ending.At, h.EndingTime(), h.Ending.Cause)
	}
	if d := h.Detail; d != nil && !d.Ripe {
		consider(h.Granted, d.PreemptAfter, CausePreempted)
	}
	consider(h.Renewed, h.Lease, CauseLease)
	consider(0, h.ReturnBy(), CauseProcessGone)
	if h.Orphaned() != nil {
		consider(*h.Orphaned(), MoveTime, CauseProcessGone)
	}
	if at, ok := h.contactDeadline(); ok && (why == CauseNone || at < first) {
		return at, CauseFailover
	}
	return first, why
}

const noTimer = -1

// timer is one element of Machine.deadlines. Invariant: deadlines[i].claim.timer == i.
type timer struct {
	at    Millis
	fence Fence // many deadlines are equal, and the way through the claim misses the cache
	claim *claim
}

func (c *claim) timerAt(at Millis) timer { return timer{at, c.hold.Fence, c} }

func (t timer) before(u timer) bool {
	return t.at < u.at || t.at == u.at && t.fence < u.fence
}

func (t timer) movedTo(i int) { t.claim.timer = int32(i) }

// fanOut keeps the heap flat. Each renewal moves a timer through all levels, and each level misses the cache.
func (timer) fanOut() int { return 8 }

// firstDeadline returns the hold that expires first, or nil, and its deadline.
func (m *Machine) firstDeadline() (Millis, *claim) {
	if len(m.deadlines) == 0 {
		return 0, nil
	}
	return m.deadlines[0].at, m.deadlines[0].claim
}

// postpone moves the timer of a hold whose deadline may have become later.
func (m *Machine) postpone(c *claim) {
	switch at, ok := c.hold.Deadline(); {
	case c.timer == noTimer:
	case ok:
		m.deadlines[c.timer].at = at
		m.deadlines.fix(int(c.timer))
	default:
		m.deadlines.remove(int(c.timer))
		c.timer = noTimer
	}
}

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

// Deadline returns when the hold ends by itself; ok is false if it does not.
func (h *Hold) Deadline() (at Millis, ok bool) {
	limit, limited := expiry(h.Granted, h.Limit)
	lease, leased := expiry(h.Renewed, h.Lease)
	switch {
	case limited && leased:
		return min(limit, lease), true
	case limited:
		return limit, true
	}
	return lease, leased
}

const noTimer = -1

// timer is one element of Machine.deadlines. Invariant: deadlines[i].claim.timer == i.
type timer struct {
	at    Millis
	claim *claim
}

func (t timer) before(u timer) bool {
	return t.at < u.at || t.at == u.at && t.claim.hold.Fence < u.claim.hold.Fence
}

func (t timer) movedTo(i int) { t.claim.timer = i }

// firstDeadline returns the hold that expires first, or nil, and its deadline.
func (m *Machine) firstDeadline() (Millis, *claim) {
	if len(m.deadlines) == 0 {
		return 0, nil
	}
	return m.deadlines[0].at, m.deadlines[0].claim
}

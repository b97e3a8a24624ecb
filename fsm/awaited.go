package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the rule for a holder that another job tells to stop: see Awaited holds in the package comment.

// formatAwaited is the first format in which a pin, or Acquire.Awaited, makes a hold awaited.
const formatAwaited = 11

func isAwaitedInner(h *schema.Hold) bool { return h.IsInner() && h.Detail.Awaited }

// mustBecomeAwaited reports whether another job could end the hold, although no clock stops its work.
func (m *Machine) mustBecomeAwaited(h *schema.Hold) bool {
	if m.format < formatAwaited || h.Detail == nil || h.Detail.Awaited {
		return false
	}
	unstoppable := h.Pin.Pinned || h.Stranded()
	dependsOnOthers := h.Detail.Replace || h.Under() != 0
	return unstoppable && dependsOnOthers
}

// awaitIfPinned sees each new state of a hold before the table does. The mark outlasts the pin, because the
// renewal that removes the pin may be the first to tell the holder of its notice.
func (m *Machine) awaitIfPinned(h *schema.Hold) {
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

// takesNotice reports whether a notice with this cause counts. It replaces only an earlier one that is milder.
func takesNotice(h *schema.Hold, cause schema.Cause) bool {
	switch {
	case h.Ending == nil:
		return true
	case h.GivingWay():
		return !cause.GivesWay()
	}
	return cause == schema.CauseBroken && h.IsAwaited() && !h.ShowsTicket()
}

// outlastsParent reports whether a guest would make its parent linger.
func (m *Machine) outlastsParent(g *claim) bool {
	return g.hold.ShowsTicket() || g.hold.Detail.Awaited || m.wouldLinger(g)
}

func (m *Machine) wouldLinger(c *claim) bool {
	return slices.ContainsFunc(m.guests[c.hold.Fence], m.outlastsParent)
}

package fsm

import (
	"cmp"
	"fmt"

	"github.com/lockerd/lockerd/fsm/schema"
)

func setStranded(h *schema.Hold, stranded bool) {
	if d := h.Details(); d.Stranded != stranded {
		d.Stranded = stranded
		h.Detail = d.OrNil()
	}
}

func (m *Machine) noteOutside(c schema.NoteOutside) schema.Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h, d := *cl.hold, cl.hold.Details()
	switch {
	case c.Turn <= d.OutsideTurn:
	case c.Text == "" && d.Stranded:
		m.endHold(cl, schema.CauseProcessGone, "")
		m.grantWaiters()
	default:
		d.Outside, d.OutsideTurn = c.Text, c.Turn
		h.Detail = &d
		m.replaceHold(cl, &h)
	}
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

// holderGone ends a hold whose process has ended, or strands it. The caller must call grantWaiters.
func (m *Machine) holderGone(c *claim) {
	if c.hold.Details().Outside == "" {
		m.endHold(c, schema.CauseProcessGone, "")
		return
	}
	h := *c.hold
	strand(&h, m.now)
	m.replaceHold(c, &h)
	m.events = append(m.events, m.holdEvent(schema.EventRenewed, &h)) // the process needs no further watch
}

// strand pins a hold with Failover, because nothing is left that would pause the work.
func strand(h *schema.Hold, now schema.Millis) {
	forgetDeath(h)
	h.Autounlock = false
	setStranded(h, true)
	if h.Failover != 0 {
		refreshHold(h, now)
		h.SetPin(schema.Pin{Turn: cmp.Or(h.Pin.Turn, 1), Pinned: true}, "")
	}
}

func (m checker) checkOutside(h *schema.Hold) error {
	d := h.Details()
	canEndByItself := h.Autounlock || h.Failover != 0 && !h.Pin.Pinned
	switch {
	case d.OutsideTurn != 0 && m.format < schema.FormatOutside, d.Outside != "" && d.OutsideTurn == 0:
		return fmt.Errorf("I22: fence %d has a note of outside work without a turn, or in format %d", h.Fence, m.format)
	case h.Stranded() && (d.Outside == "" || canEndByItself):
		return fmt.Errorf("I22: fence %d is stranded without outside work, or can end by itself", h.Fence)
	}
	return nil
}

package fsm

import (
	"fmt"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// seesAlive reports whether a node, a pidstatd or a tie would have reported the end of the holder.
func (m *View) seesAlive(h *schema.Hold) bool {
	if !h.Autounlock || h.Suspended != nil || h.IsReserved() || h.Stranded() || h.Unsure() != "" {
		return false
	}
	o := h.Process.Origin()
	_, watches := m.records.SightOf(h)
	// An unwatched origin gets a record only if one of its holds needs a watcher.
	sightIsKnown := m.records.Find(o) != nil || h.NeedsWatcher() || m.sites.HasBoot(o.BootID())
	return watches && sightIsKnown
}

// noticeBreak gives notice to a broken hold.
func (m *Machine) noticeBreak(c *claim, by string, wary bool) {
	h := *c.hold
	spares := wary && m.seesAlive(&h)
	isOutlived := h.Ending != nil && h.Ending.Outlived
	switch {
	case takesNotice(&h, schema.CauseBroken), isOutlived && !spares:
		m.beginEnding(c, schema.Ending{Cause: schema.CauseBroken, By: by, Wary: wary})
	case h.Ending.Wary && !wary:
		h.Ending = &schema.Ending{Cause: schema.CauseBroken, By: h.Ending.By, At: h.Ending.At}
		m.replaceHold(c, &h)
	}
}

// outlivesBreak reports whether a broken hold stays, although its time is over.
func (m *Machine) outlivesBreak(h *schema.Hold) bool {
	return h.Ending.Wary && !h.Ending.Outlived && m.seesAlive(h)
}

func (m *Machine) awaitHolder(c *claim) {
	h, e := *c.hold, *c.hold.Ending
	e.Outlived, h.Ending = true, &e
	m.replaceHold(c, &h)
}

// Survivor returns f and its holder's host if that holder lives on after its notice, and so keeps the lock.
// Otherwise it returns those of such a guest, or 0.
func (m *View) Survivor(f schema.Fence, now schema.Millis) (_ schema.Fence, host string) {
	c := m.holds.byKey.get(uint64(f))
	if c != nil && m.survives(c.hold, now) {
		return f, c.hold.Process.Host
	}
	for _, g := range m.guests[f] {
		found, host := m.Survivor(g.hold.Fence, now)
		if found != 0 {
			return found, host
		}
	}
	return 0, ""
}

// survives does not wait for the mark Outlived, which a Failover may delay.
func (m *View) survives(h *schema.Hold, now schema.Millis) bool {
	e := h.Ending
	if e == nil || h.GivingWay() {
		return false
	}
	waits := e.Wary || h.EndingTime() == 0
	isLate := waits && now > e.At+h.Notice
	return e.Outlived || isLate && m.seesAlive(h)
}

func untoldText(h *schema.Hold) string {
	return fmt.Sprintf("%s stays held, because a break cannot stop its holder, process %d on %s: end that process, or add --now to let the next job run beside it",
		wire.Brief(h.Locks[0]), h.Process.PID, wire.Brief(h.Process.Host))
}

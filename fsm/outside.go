package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"math"
)

// formatOutside is the first format with [NoteOutside].
const formatOutside = 8

// NoteOutside names work of a job that would outlive its processes, such as a container. While Text is
// not empty, the end of the hold's process does not end the hold. The hold is then stranded: it loses
// its Autounlock and is pinned, until a note with an empty Text ends it, or a [Move] gives it a new
// process. A release, a break, its lease and its limit still end it.
//
// Notes can overtake each other, so only the one with the highest Turn counts. The result is as for a
// [KeptBy], and below format 8 the command is one.
type NoteOutside struct {
	Owner string
	Fence Fence
	Turn  uint64
	Text  string
}

func (NoteOutside) kind() byte { return kindNoteOutside }

func (c NoteOutside) keptBy() KeptBy { return KeptBy{Owner: c.Owner, Fence: c.Fence, Text: c.Text} }

func (c NoteOutside) validate() error {
	if c.Turn == 0 {
		return errors.New("a note of outside work needs a turn")
	}
	return c.keptBy().validate()
}

// OutsideEnded returns the last note of a hold whose host has stopped, and with it all work of the job.
func (h *Hold) OutsideEnded() NoteOutside {
	return NoteOutside{Owner: h.Owner, Fence: h.Fence, Turn: math.MaxUint64}
}

// Stranded reports whether only outside work keeps the hold: see [NoteOutside].
func (h *Hold) Stranded() bool { return h.Detail != nil && h.Detail.Stranded && !h.Detail.Reserved }

func (h *Hold) setStranded(stranded bool) {
	if d := h.Details(); d.Stranded != stranded {
		d.Stranded = stranded
		h.Detail = d.orNil()
	}
}

func (m *Machine) noteOutside(c NoteOutside) Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h, d := *cl.hold, cl.hold.Details()
	switch {
	case c.Turn <= d.OutsideTurn:
	case c.Text == "" && d.Stranded:
		m.endHold(cl, CauseProcessGone, "")
		m.grantWaiters()
	default:
		d.Outside, d.OutsideTurn = c.Text, c.Turn
		h.Detail = &d
		m.replaceHold(cl, &h)
	}
	return Result{Fence: h.Fence, Locks: h.Locks}
}

// holderGone ends a hold whose process has ended, or strands it. The caller must call grantWaiters.
func (m *Machine) holderGone(c *claim) {
	if c.hold.Details().Outside == "" {
		m.endHold(c, CauseProcessGone, "")
		return
	}
	h := *c.hold
	h.strand(m.now)
	m.replaceHold(c, &h)
	m.events = append(m.events, m.holdEvent(EventRenewed, &h)) // the process needs no further watch
}

// strand pins a hold with Failover, because nothing is left that would pause the work.
func (h *Hold) strand(now Millis) {
	h.forgetDeath()
	h.Autounlock = false
	h.setStranded(true)
	if h.Failover != 0 {
		h.refresh(now)
		h.setPin(Pin{Turn: cmp.Or(h.Pin.Turn, 1), Pinned: true}, "")
	}
}

func (m *Machine) checkOutside(h *Hold) error {
	d := h.Details()
	canEndByItself := h.Autounlock || h.Failover != 0 && !h.Pin.Pinned
	switch {
	case d.OutsideTurn != 0 && m.format < formatOutside, d.Outside != "" && d.OutsideTurn == 0:
		return fmt.Errorf("I22: fence %d has a note of outside work without a turn, or in format %d", h.Fence, m.format)
	case h.Stranded() && (d.Outside == "" || canEndByItself):
		return fmt.Errorf("I22: fence %d is stranded without outside work, or can end by itself", h.Fence)
	}
	return nil
}

package fsm

import (
	"errors"
	"fmt"
)

// HangUp says that the holder's side has closed the connection of the request Ask, although the holder
// had promised to keep it open for life. The hold ends after Grace, with CauseProcessGone, unless the
// holder renews it, moves it or asks for it again.
//
// HangUp does nothing if a later request has taken the hold over, or if the hold does not simply end with
// its process. A repeat does not change the time. HangUp needs format 7.
type HangUp struct {
	Ask   Ask
	Grace Millis
}

func (HangUp) kind() byte { return kindHangUp }

func (c HangUp) validate() error {
	if c.Grace == 0 || c.Grace > maxTime {
		return errors.New("the grace time of a hangup is 0, or too long")
	}
	return nil
}

// hungUp returns the hold to which a HangUp applies, or nil.
func (m *Machine) hungUp(ask Ask) *claim {
	cl := m.asks.get(ask)
	if cl == nil || cl.hold == nil || !cl.hold.Autounlock || cl.hold.Resumed != nil || cl.hold.ReturnBy() != 0 {
		return nil
	}
	return cl
}

func (m *Machine) hangUp(c HangUp) Result {
	cl := m.hungUp(c.Ask)
	if cl == nil {
		return Result{}
	}
	h := *cl.hold
	h.setReturnBy(m.now + c.Grace)
	m.replaceHold(cl, &h)
	return Result{}
}

// ReturnBy returns the end of the grace time of a [HangUp], or 0.
func (h *Hold) ReturnBy() Millis {
	if h.Detail == nil {
		return 0
	}
	return h.Detail.ReturnBy
}

// setReturnBy is for a Hold that is not in the table yet.
func (h *Hold) setReturnBy(at Millis) {
	if at != h.ReturnBy() {
		d := h.Details()
		d.ReturnBy = at
		h.Detail = d.orNil()
	}
}

// NoteTies records whether some holds have a connection whose close would cause a [HangUp]. That only
// decides whether they count as unwatched. NoteTies needs format 7.
type NoteTies struct {
	Fences []Fence
	Tied   bool
}

func (NoteTies) kind() byte { return kindNoteTies }

func (c NoteTies) validate() error {
	if len(c.Fences) > MaxNamed {
		return fmt.Errorf("more than %d fences", MaxNamed)
	}
	return nil
}

func (m *Machine) noteTies(c NoteTies) Result {
	for _, f := range c.Fences {
		cl := m.holds.byKey.get(uint64(f))
		if cl == nil || !cl.hold.NeedsWatcher() {
			continue
		}
		h, d := *cl.hold, cl.hold.Details()
		d.Tied = c.Tied
		h.Detail = d.orNil()
		m.replaceHold(cl, &h)
	}
	return Result{}
}

// Tied returns what the latest [NoteTies] has said about the hold.
func (h *Hold) Tied() bool { return h.Detail != nil && h.Detail.Tied }

// NoteHadTies sets [Hold.HadTies] for holds whose request has come before their ties. It needs format 9.
type NoteHadTies struct{ Fences []Fence }

func (NoteHadTies) kind() byte { return kindNoteHadTies }

func (c NoteHadTies) validate() error { return NoteTies{Fences: c.Fences}.validate() }

func (m *Machine) noteHadTies(c NoteHadTies) Result {
	for _, f := range c.Fences {
		cl := m.holds.byKey.get(uint64(f))
		if cl == nil {
			continue
		}
		h, d := *cl.hold, cl.hold.Details()
		d.HadTies = true
		h.Detail = &d
		m.replaceHold(cl, &h)
	}
	return Result{}
}

// HadTies reports whether a node has ever seen a tie of the hold's program, which its children may have inherited.
// Unlike [Hold.Tied], this stays true when the ties are lost. No rule of the table depends on it.
func (h *Hold) HadTies() bool { return h.Detail != nil && h.Detail.HadTies }

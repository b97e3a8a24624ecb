package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// hungUp returns the hold to which a HangUp applies, or nil.
func (m *Machine) hungUp(ask schema.Ask) *claim {
	cl := m.asks.get(ask)
	if cl == nil || cl.hold == nil || !cl.hold.Autounlock || cl.hold.Resumed != nil || cl.hold.ReturnBy() != 0 {
		return nil
	}
	return cl
}

func (m *Machine) hangUp(c schema.HangUp) schema.Result {
	cl := m.hungUp(c.Ask)
	if cl == nil {
		return schema.Result{}
	}
	h := *cl.hold
	setReturnBy(&h, m.now+c.Grace)
	m.replaceHold(cl, &h)
	return schema.Result{}
}

// setReturnBy is for a Hold that is not in the table yet.
func setReturnBy(h *schema.Hold, at schema.Millis) {
	if at != h.ReturnBy() {
		d := h.Details()
		d.ReturnBy = at
		h.Detail = d.OrNil()
	}
}

func (m *Machine) noteTies(c schema.NoteTies) schema.Result {
	for _, f := range c.Fences {
		cl := m.holds.byKey.get(uint64(f))
		if cl == nil || !cl.hold.NeedsWatcher() {
			continue
		}
		h, d := *cl.hold, cl.hold.Details()
		d.Tied = c.Tied
		h.Detail = d.OrNil()
		m.replaceHold(cl, &h)
	}
	return schema.Result{}
}

func (m *Machine) noteHadTies(c schema.NoteHadTies) schema.Result {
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
	return schema.Result{}
}

package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) noteChild(c schema.NoteChild) schema.Result {
	return m.noteKeptBy(schema.KeptBy{Fence: c.Fence}, true)
}

func setChild(h *schema.Hold, child bool) {
	if d := h.Details(); d.Child != child {
		d.Child = child
		h.Detail = d.OrNil()
	}
}

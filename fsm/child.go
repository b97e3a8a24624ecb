package fsm

import "github.com/lockerd/lockerd/internal/rules/fact"

// formatChild is the first format with [NoteChild].
const formatChild = 10

// NoteChild says that the program of a hold has left it, while a child of that program may still work. It takes
// the place of a [KeptBy], has the same result, and lasts as long. Below format 10, [ForFormat] turns it into one.
type NoteChild struct{ Fence Fence }

func (NoteChild) kind() byte { return kindNoteChild }

func (c NoteChild) validate() error { return KeptBy{Fence: c.Fence}.validate() }

func (m *Machine) noteChild(c NoteChild) Result { return m.noteKeptBy(KeptBy{Fence: c.Fence}, true) }

// KeptForChild reports whether a [NoteChild] applies to the hold.
func (h *Hold) KeptForChild() bool {
	return h.Facts().Kept == fact.KeptChild
}

func (h *Hold) setChild(child bool) {
	if d := h.Details(); d.Child != child {
		d.Child = child
		h.Detail = d.orNil()
	}
}

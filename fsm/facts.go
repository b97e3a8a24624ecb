package fsm

import (
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// setKept sets what keeps the hold. An empty text removes the kind too.
func setKept(h *schema.Hold, kind fact.Kept, text string) {
	h.SetKeptBy(text)
	if text == "" {
		kind = ""
	}
	if f := h.StatedFacts(); f.Kept != kind {
		f.Kept = kind
		h.SetStated(f)
	}
}

func addWrites(h *schema.Hold, w fact.Writes) {
	f := h.StatedFacts()
	f.Writes = f.Writes.With(w)
	h.SetStated(f)
}

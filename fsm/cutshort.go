package fsm

import (
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// keptAfter returns what keeps the hold after a note of this kind. A node sees leftovers, but not how the command has ended.
func keptAfter(h *schema.Hold, noted fact.Kept) fact.Kept {
	if noted == fact.KeptLeftovers && h.StatedFacts().Kept == fact.KeptCutShort {
		return fact.KeptCutShort
	}
	return noted
}

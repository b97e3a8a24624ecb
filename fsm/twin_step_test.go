package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the twin's rules for steps.

// enclosing returns the fence of the last hold in Inside that exists.
func (t *twin) enclosing(a schema.Acquire) (fence schema.Fence) {
	for _, o := range a.Inside {
		if t.format >= 16 && slices.ContainsFunc(t.holds, func(h schema.Hold) bool { return h.AsOuter() == o }) {
			fence = o.Fence
		}
	}
	return fence
}

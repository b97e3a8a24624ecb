package fsm

import (
	"cmp"
	"slices"
)

func (h *Hold) doubted() bool { return h.Stranded() || h.Unsure() != "" }

// Doubted returns the holds that are stranded or unsure, sorted by fence.
func (m *Machine) Doubted() (holds []*Hold) {
	for _, c := range m.doubted {
		holds = append(holds, m.lend(c))
	}
	slices.SortFunc(holds, func(a, b *Hold) int { return cmp.Compare(a.Fence, b.Fence) })
	return holds
}

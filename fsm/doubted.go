package fsm

import (
	"cmp"
	"slices"
)

func (h *Hold) doubted() bool {
	awaitsHolder := h.Ending != nil && !h.reserved()
	return h.Stranded() || h.Unsure() != "" || awaitsHolder
}

// Doubted returns the holds that are stranded or unsure, or whose holders were told to end, sorted by fence.
func (m *Machine) Doubted() (holds []*Hold) {
	for _, c := range m.doubted {
		holds = append(holds, m.lend(c))
	}
	slices.SortFunc(holds, func(a, b *Hold) int { return cmp.Compare(a.Fence, b.Fence) })
	return holds
}

package fsm

import (
	"cmp"
	"slices"
)

// Blocking returns the holds that match, and that have a lock for which a request waits. They are sorted
// by fence. Its cost does not grow with the number of locks that nobody waits for.
func (m *Machine) Blocking(match func(*Hold) bool) (holds []*Hold) {
	for _, c := range m.waits.claims {
		for _, s := range c.seats() {
			if s.prev != nil { // the first waiter of a line stands for all
				continue
			}
			for holder := s.lock.holders.head; holder != nil; holder = holder.next {
				h := m.lend(holder.claim)
				if match(h) {
					holds = append(holds, h)
				}
			}
		}
	}
	slices.SortFunc(holds, func(a, b *Hold) int { return cmp.Compare(a.Fence, b.Fence) })
	return slices.Compact(holds)
}

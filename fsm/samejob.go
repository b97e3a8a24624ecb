package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// PossibleLocks returns the locks of a hold, and those that its request or its parents would have taken instead.
func (m tableForJobs) PossibleLocks(h *schema.Hold) []string {
	locks := slices.Concat(h.Locks, h.Details().Alternatives)
	if m.format < schema.FormatSameJob {
		return locks
	}
	for _, parent := range m.lineage(m.parentOf(h)) {
		locks = append(locks, parent.Details().Alternatives...)
	}
	if m.format >= schema.FormatLedger && h.Under() != 0 {
		locks = append(locks, request.StaleTicketLock)
	}
	return locks
}

package health

import (
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/explain"
)

// stuckOf returns the unsure and stranded holds that block a waiter, and that only a person can end.
func stuckOf(m *fsm.Machine, now fsm.Millis) (stuck []api.Hold) {
	holds := m.Blocking(func(h *fsm.Hold) bool { return h.Stranded() || h.Unsure() != "" })
	for _, h := range view.Locks(fsm.Table{Now: now, Holds: holds, Clock: m.Clock()}, "").Holds {
		if explain.Stuck(h) {
			stuck = append(stuck, h)
		}
	}
	return stuck
}

func (f *Facts) checkStuck(p *findings) {
	stuck := f.Table.Stuck
	for _, h := range stuck[:min(len(stuck), maxListed)] {
		// Everybody sees this message, and lock rules may hide the names of the lock and of its work.
		work := "other work"
		if strings.HasPrefix(h.KeptBy, "container ") {
			work = "a container"
		}
		h.Lock, h.KeptBy = "LOCK", work
		p.add(api.Warning, "stuck", "lockctl locks shows the name of the lock", "requests wait for the hold with fence %d: %s", h.Fence, explain.Doubt(h))
	}
	if more := len(stuck) - maxListed; more > 0 {
		p.add(api.Warning, "stuck", "lockctl locks marks them", "requests wait for %d more unsure or stranded holds", more)
	}
}

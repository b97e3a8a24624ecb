package health

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// stuckOf returns the stuck holds, first those that block a waiter.
func stuckOf(m *fsm.Machine, now fsm.Millis) []api.Hold {
	stuck := view.Stuck(m, now)
	slices.SortStableFunc(stuck, func(a, b api.Hold) int { return min(b.Waiters, 1) - min(a.Waiters, 1) })
	return stuck
}

// urgency says how much a stuck hold matters to the cluster.
func urgency(h api.Hold) (severity, effect string) {
	if h.Waiters == 0 {
		return api.Notice, "the next request would wait"
	}
	return api.Warning, "requests wait"
}

func (f *Facts) checkStuck(p *findings) {
	stuck := f.Table.Stuck
	for _, h := range stuck[:min(len(stuck), maxListed)] {
		// Everybody sees this message, and lock rules may hide the names of the lock and of its work.
		h.Lock, h.KeptBy = "LOCK", "work such as a container"
		severity, effect := urgency(h)
		p.add(severity, "stuck", "lockctl locks shows the name of the lock", "%s for the hold with fence %d: %s", effect, h.Fence, explain.Doubt(h))
	}
	if more := len(stuck) - maxListed; more > 0 {
		severity, effect := urgency(stuck[maxListed])
		p.add(severity, "stuck", "lockctl locks marks them", "%s for %d more stuck holds", effect, more)
	}
}

package cluster

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// deadlocksEvery is the shortest time between two searches of the table for deadlocks.
const deadlocksEvery = time.Second

// findDeadlocks finds the cycles that no request was told of, whichever step has closed them. It writes
// to the log only if the deadlocks have changed.
func (lead *leaderTerm) findDeadlocks(ctx context.Context) {
	var searched uint64
	for ctxtime.Sleep(ctx, deadlocksEvery) == nil { // sleep first, so that no search delays the first grants of a term
		index := lead.replica.AppliedIndex()
		if index == searched {
			continue
		}
		var changed bool
		var took time.Duration
		lead.replica.View(func(m *fsm.Machine) {
			began := time.Now()
			changed = m.DeadlocksChanged()
			took = time.Since(began)
		})
		if changed {
			_, _ = lead.Do(ctx, schema.FindDeadlocks{}) // after an error, the next round tries again
		} else {
			searched = index
		}
		_ = ctxtime.Sleep(ctx, min(100*took, 10*deadlocksEvery)) // a search delays grants, so long ones must be rare
	}
}

package view

import (
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// Stuck returns the unsure and stranded holds that only a person can end, sorted by fence. The status, the list of
// jobs, the metrics and the console all use it.
func Stuck(m *fsm.Machine, now fsm.Millis) (stuck []api.Hold) {
	t := fsm.Table{Now: max(now, m.Now()), Holds: m.Doubted(), Clock: m.Clock()}
	v := &View{table: t, waiters: countWaiters(t.Holds, m)}
	for i := range t.Holds {
		h := v.Hold(i)
		if explain.Stuck(h) {
			stuck = append(stuck, h)
		}
	}
	return stuck
}

package view

import (
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// Stuck returns the unsure, stranded and late holds that only a person can end, sorted by fence. The status, the list
// of jobs, the metrics and the console all use it.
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

// outlastsNotice gives api.Ending.Late for an ending hold with the description d.
func outlastsNotice(h *fsm.Hold, d api.Hold, now fsm.Millis) bool {
	hasSurvivors := d.KeptFor == api.KeptForLeftovers && !strings.HasPrefix(d.KeptBy, explain.KeptByWrites)
	mayBeSaving := h.GivingWay() && !hasSurvivors
	if mayBeSaving || d.Ending.Awaits == api.AwaitsGuests {
		return false
	}
	due := h.Ending.At + h.Notice
	if d.Ending.Awaits == "" { // the cluster may wait this much longer for a holder that is cut off
		due += h.Failover
	}
	return now > due+1 // the table ends a hold one millisecond after its time
}

package view

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

func TestOnlyAHoldThatWaitsBeyondItsNoticeIsLate(t *testing.T) {
	const notice, failover = 1000, 5000
	for name, c := range map[string]struct {
		cause          fsm.Cause
		awaits, keptBy string
		now            fsm.Millis
		want           bool
	}{
		"within its notice":         {fsm.CauseReplaced, api.AwaitsCommand, "", notice, false},
		"after its notice":          {fsm.CauseReplaced, api.AwaitsCommand, "", 2 * notice, true},
		"may be cut off":            {fsm.CauseBroken, "", "", notice + failover, false},
		"renewed again and again":   {fsm.CauseReplaced, "", "", 2 * failover, true},
		"a parent":                  {fsm.CauseLimit, api.AwaitsGuests, "", 2 * failover, false},
		"is being saved":            {fsm.CauseDrained, api.AwaitsCommand, "", 2 * failover, false},
		"flushes after a slow save": {fsm.CauseDrained, api.AwaitsCommand, explain.KeptByWrites, 2 * failover, false},
		"gives way, but survives":   {fsm.CausePreempted, api.AwaitsCommand, "flash (7)", 2 * notice, true},
	} {
		h := &fsm.Hold{Notice: notice, Failover: failover, Ending: &fsm.Ending{Cause: c.cause}}
		d := api.Hold{Ending: &api.Ending{Awaits: c.awaits}, KeptBy: c.keptBy}
		if c.keptBy != "" {
			d.KeptFor = api.KeptForLeftovers
		}
		if got := outlastsNotice(h, d, c.now); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

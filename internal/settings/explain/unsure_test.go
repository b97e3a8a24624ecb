package explain

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

// lockersh reports a run that it misses behind a stuck hold, and lockctl locks gives advice for it.
func TestUnsureHoldIsStuckUnlessItFailsOver(t *testing.T) {
	h := api.Hold{Lock: "db", Fence: 3, Unsure: "node w1 cannot tell", Standing: "unsure", NeedsPerson: true}
	if want := "node w1 cannot tell; if the job has ended, run lockctl break --now --fence 3 db"; !Stuck(h) || Doubt(h).String() != want {
		t.Errorf("got stuck %v and %q, want %q", Stuck(h), Doubt(h), want)
	}
	h.Failover, h.Standing, h.NeedsPerson = 8000, "failing-over", false
	if Stuck(h) {
		t.Error("a hold that fails over counts as stuck")
	}
}

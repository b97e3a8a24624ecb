package health

import (
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

// longSelfWait is how long a process may wait for a hold of its ancestor, as a job does that has queued its successor.
const longSelfWait = 30 * time.Second

// checkSteps reports the requests that may be steps of a hold which cannot end without them. Its messages name no lock.
func (f *Facts) checkSteps(p *findings) {
	t := f.Table
	isLong := func(waited schema.Millis) bool {
		return f.LongWait > 0 && time.Duration(waited)*time.Millisecond >= f.LongWait
	}
	if time.Duration(t.ForAncestor)*time.Millisecond >= longSelfWait || isLong(max(t.ForAncestor, t.ForOwn)) {
		p.add(api.Warning, "deadlock", "see lockctl locks, and lockctl why for its lock; if the holder waits for that request, end one of the two",
			"a request waits for a hold of its own process or of an ancestor, which may be a deadlock")
	}
	if t.IsStalled {
		p.add(api.Warning, "drain", "lockctl locks shows the requests as passed over; if their job waits for them, cancel them, or resume the grants until it has ended",
			"a drain or the grant stop of all locks waits for a job, and holds back a request of the same process tree")
	}
}

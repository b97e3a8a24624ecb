package keep

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/transport"
)

// otherRunPause is the time between two questions of [LastOtherRun].
const otherRunPause = 200 * time.Millisecond

// LastOtherRun tells a job with checkpoints, which holds the lock with l, when another job has last had that lock. No
// other job has had it after the returned fence. owner is "" if the cluster only remembers nothing before that fence.
// In an outage, it waits until the hold is lost or ctx ends.
func LastOtherRun(ctx context.Context, l *locker.Locker, lock string) (fence uint64, owner string, err error) {
	for {
		asking, cancel := context.WithTimeout(ctx, holdtime.PingTimeout)
		why, err := l.Why(asking, lock)
		cancel()
		// A server that does not show our hold yet may also lack the run before it.
		isCurrent := slices.ContainsFunc(why.Holders, func(h api.Holder) bool { return h.Fence == l.Fence() })
		switch {
		case !l.Locked():
			return 0, "", fmt.Errorf("%w before the work had begun", locker.ErrLost)
		case err == nil && isCurrent:
			fence, owner = lastOtherRun(why.Runs, l.Fence())
			return fence, owner, nil
		case errors.Is(err, locker.ErrRefused), errors.Is(err, locker.ErrUnsupported):
			return 0, "", fmt.Errorf("cannot ask whether another job has had the lock since the last checkpoint: %w", err)
		}
		err = ctxtime.Sleep(ctx, otherRunPause)
		if err != nil {
			return 0, "", err
		}
	}
}

// lastOtherRun takes the latest run first. ours is the fence of the present hold.
func lastOtherRun(runs []api.Run, ours uint64) (fence uint64, owner string) {
	fence = ours
	for _, r := range runs {
		if !r.Harmless {
			return r.Fence, transport.FromUTF8(r.Owner)
		}
		fence = r.Fence
	}
	return fence, ""
}

package stdio

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/reexec"
)

// This file keeps lockersh alive after its last event, until the cluster has confirmed the release.

// callerInterval is the time between two looks whether the caller of --stdio still runs.
const callerInterval = time.Minute

// awaitSettlement follows the last event of --stdio. It waits until the cluster has confirmed the end of the request.
// caller is the result of callerPID at the start of lockersh.
func awaitSettlement(caller int, streams reexec.Streams) {
	outlet.FlushMessages()
	streams.Close()
	settleFor(func() bool { return callerRuns(caller) }, locker.Settle)
}

// settleFor tries without a limit while the caller runs, because only our release ends its hold. Afterwards
// the release only reports the result, or spares a host without a node a hold in doubt.
func settleFor(callerRuns func() bool, settle func(context.Context) error) {
	within := func(limit time.Duration) error {
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		return settle(ctx)
	}
	for callerRuns() {
		err := within(callerInterval)
		if err == nil {
			return
		}
	}
	_ = within(holder.LongReleaseTime - callerInterval) // nobody is left to tell
}

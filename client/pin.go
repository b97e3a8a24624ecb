package client

import (
	"context"

	"github.com/lockerd/lockerd/transport"
)

// ConfirmPin returns when the cluster knows that Hooks.Pinned is true. Call it before work that must not
// begin while the hold can still fail over: otherwise the cluster learns of a pin only within a few seconds.
// It does nothing without Options.Failover, or if the hook returns false. The hooks Pinned and PinnedBy
// run in the caller's goroutine. The errors are those of [Locker.Move].
func (l *Locker) ConfirmPin(ctx context.Context) error {
	pin := l.opts.pin()
	if !pin.Pinned {
		return nil
	}
	h, err := l.liveHold("has no failover")
	if err != nil {
		return err
	}
	// As a stand-in, the request leaves the news of the hold to the monitor's connection.
	q := l.newRequest(transport.VerbRenew)
	q.ID, q.Pin, q.Processes, q.StandIn = h.ID, pin, l.opts.pinnedBy(pin), true
	return h.amendWith(ctx, transport.FeatureFailover, q)
}

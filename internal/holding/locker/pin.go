package locker

import (
	"context"

	"github.com/lockerd/lockerd/transport"
)

// ConfirmPin pins the hold, and returns when the cluster knows that. Call it before work that must not
// begin while the hold can still fail over: otherwise the cluster learns of a pin only within a few seconds.
// Hooks.Pinned must already be true, or the next renewal removes the pin.
//
// It does nothing without Options.Failover. Hooks.PinnedBy and Hooks.PinKind run in the caller's goroutine. The errors are
// those of [Locker.Move].
func (l *Locker) ConfirmPin(ctx context.Context) error {
	if l.opts.Failover == 0 {
		return nil
	}
	h, err := l.liveHold("has no failover")
	if err != nil {
		return err
	}
	// Only the monitor may ask Hooks.Pinned, because the next Hooks.Renewed confirms the hook's latest result.
	// A renewal without the pin may be under way, and this request may never arrive.
	pin := pinReport(l.opts.now(), true)
	// As a stand-in, the request leaves the news of the hold to the monitor's connection.
	q := l.newRequest(transport.VerbRenew)
	q.ID, q.Pin, q.StandIn = h.ID, pin, true
	l.opts.describePin(&q)
	return h.amend(ctx, q)
}

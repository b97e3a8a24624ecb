package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/transport"
)

// failoverConnect limits a TCP handshake with Options.Failover. The kernel repeats a lost SYN ever
// more slowly, and a holder has only a short head start when the network returns.
const failoverConnect = 2 * time.Second

func (o *Options) times() holdtime.Terms {
	return holdtime.Terms{Limit: o.HoldLimit, Lease: o.Lease, Failover: o.Failover}
}

// pinReport numbers a report by its time, because several processes of a host may renew one hold. A coarse clock
// gives two reports the same time, and the pin must then prevail.
func pinReport(at time.Duration, pinned bool) transport.Pin {
	p := transport.Pin{Turn: uint64(at.Microseconds()), Pinned: pinned}
	if pinned {
		p.Turn++
	}
	return p
}

// pin asks Hooks.Pinned. It takes its turn first, so that an old result cannot undo [Locker.ConfirmPin].
func (h *hold) pin() transport.Pin {
	o := &h.l.opts
	if !h.failsOver() {
		return transport.Pin{}
	}
	return pinReport(o.now(), o.Hooks.Pinned != nil && o.Hooks.Pinned())
}

// describePin adds the answers of Hooks.PinnedBy and Hooks.PinKind to a renewal that pins.
func (o *Options) describePin(q *transport.Request) {
	if q.Pin.Pinned && o.Hooks.PinnedBy != nil {
		q.Processes = oneLine(o.Hooks.PinnedBy(), '?', transport.MaxProcesses)
	}
	if q.Pin.Pinned && o.Hooks.PinKind != nil {
		q.Facts = &fact.Facts{Pin: PinKind(oneLine(string(o.Hooks.PinKind()), '?', fact.MaxKind))}
	}
}

// StandIn renews a hold with Options.Failover for a Locker that cannot, for example because its
// process is stopped. It must run on the same host. Pass that Locker's options as o, with the hooks
// Renewed and Pinned of the caller. Unlike with [Adopt], a loss is still reported to that Locker.
//
// StandIn returns the cause of ctx, or [ErrLost] a few seconds after the hold has ended or begun to end.
func StandIn(ctx context.Context, o Options, g Grant) error {
	if len(g.Locks) == 0 || g.Fence == 0 || o.Failover == 0 {
		return errors.New("cannot stand in for the holder: that needs the option Failover, and a grant with a lock and a fence")
	}
	o.HoldLimit = NoLimit // the cluster reports the limit
	l, err := New(o)
	if err != nil {
		return err
	}
	h := (&hold{Grant: g, l: l, proto: 2, at: l.servers.first(), standIn: true}).start()
	defer func() {
		if h.stopMonitor(); h.conn != nil {
			h.conn.close()
		}
	}()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case loss := <-h.lost:
		if loss.Cause == CauseSuspended {
			return ErrSuspended
		}
		return fmt.Errorf("%w: %v", ErrLost, loss)
	}
}

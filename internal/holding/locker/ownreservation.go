package locker

// This file changes a reservation of the caller's own user without its ticket.

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// ExtendOwn is [Locker.Extend] for the caller's own reservation of Options.Locks, and needs no ticket. It is
// refused unless the node can prove the caller's user, and that user has exactly one such reservation.
func (l *Locker) ExtendOwn(ctx context.Context, limit time.Duration) error {
	if limit <= 0 {
		return CheckPositive("ExtendOwn", limit)
	}
	o := l.opts
	o.HoldLimit = limit
	_, err := l.sibling(o).changeOwn(ctx, transport.VerbExtend)
	return err
}

// UnreserveOwn is [Locker.Unreserve] without a ticket, under the conditions of [Locker.ExtendOwn].
func (l *Locker) UnreserveOwn(ctx context.Context) (ending bool, err error) {
	st, err := l.changeOwn(ctx, transport.VerbUnreserve)
	return st.Locked, err
}

// changeOwn first asks for the reservation's fence, so that a retry cannot change the user's next reservation.
func (l *Locker) changeOwn(ctx context.Context, verb transport.Verb) (transport.Status, error) {
	q := l.newRequest(transport.VerbReserve)
	q.Login = l.opts.login()
	found, err := l.askReservation(ctx, q)
	if err != nil {
		return found, err
	}
	q.Verb, q.Fence = verb, found.Fence
	return l.askReservation(ctx, q)
}

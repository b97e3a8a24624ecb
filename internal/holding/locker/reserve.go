package locker

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// reserveLease ends a reservation whose requester has died before it could pass the ticket on.
const reserveLease = 30 * time.Second

// Reservation is a hold without a process.
type Reservation struct {
	Ticket string // a secret: see Options.Ticket
	Locks  []string
	Slots  []uint32 // see [Locker.Slots]
	Fence  uint64
	Takes  []uint32 // as in [Grant]
}

// Reserve waits like Lock, and takes the lock without a process. The reservation lasts until
// [Locker.Unreserve], a break, or Options.HoldLimit. The Locker itself holds nothing afterwards.
//
// The function keep must store the ticket, or pass it on. Only then does the reservation become
// independent of this process, so a crash cannot leave a reservation whose ticket is lost. After any
// error, Reserve tries to end the reservation.
func (l *Locker) Reserve(ctx context.Context, keep func(Reservation) error) error {
	o := l.opts
	if o.Ticket != "" || o.Guests || o.Shared || o.Replace || o.Once != 0 || o.times().Term() != 0 {
		return errors.New("a reservation cannot have the options Ticket, Guests, Shared, Replace, Once, Lease and Failover")
	}
	rand.Read(o.ticket.Secret[:])
	o.Lease, o.Autounlock, o.Probe, o.KeepOnClose = reserveLease, true, true, true
	taker := l.sibling(o)
	defer taker.Close()
	err := taker.Lock(ctx)
	l.inQueue.Store(taker.InQueue())
	l.drainMet.Store(taker.DrainMet())
	if err != nil {
		return err
	}
	g := taker.Grant()
	ticket := transport.Ticket{Fence: g.Fence, Secret: o.ticket.Secret}
	if err = keep(Reservation{ticket.Text(), g.Locks, g.Slots, g.Fence, g.Takes}); err == nil {
		_, err = l.useTicket(ctx, transport.VerbReserve, ticket, nil)
	}
	if err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), CloseTime)
	defer cancel()
	if _, failed := l.useTicket(ctx, transport.VerbUnreserve, ticket, nil); failed != nil && !errors.Is(failed, ErrStale) {
		return fmt.Errorf("%w; the lock may stay reserved with fence %d", err, g.Fence)
	}
	return err
}

// Ticket returns the ticket of a hold with Options.Guests, or "". When the hold ends, the holds under
// its ticket get notice, and the lock is free after the last one.
func (l *Locker) Ticket() string {
	h := l.current.Load()
	if h == nil || h.secret == [16]byte{} {
		return ""
	}
	return transport.Ticket{Fence: cmp.Or(l.opts.ticket.Fence, h.Fence), Secret: h.secret}.Text()
}

// Reservation returns the reservation of Options.Ticket, or [ErrStale]. It ignores Options.Locks.
func (l *Locker) Reservation(ctx context.Context) (Reservation, error) {
	st, err := l.useTicket(ctx, transport.VerbReserve, l.opts.ticket, nil)
	if err == nil && len(st.Locks) == 0 {
		err = transport.ErrReply
	}
	return Reservation{l.opts.Ticket, st.Locks, st.Slots, st.Fence, st.Takes}, err
}

// Unreserve ends the reservation of Options.Ticket. It returns [ErrStale] if the reservation has ended
// before, or lacks one of the given locks. If ending is true, holds under the ticket still keep the lock.
func (l *Locker) Unreserve(ctx context.Context, locks ...string) (ending bool, err error) {
	for _, name := range locks {
		if err := CheckWord("lock name", name); err != nil {
			return false, err
		}
	}
	spareGuests(l.opts.ticket)
	st, err := l.useTicket(ctx, transport.VerbUnreserve, l.opts.ticket, locks)
	return st.Locked, err
}

func (l *Locker) useTicket(ctx context.Context, verb transport.Verb, ticket transport.Ticket, locks []string) (transport.Status, error) {
	q := l.newRequest(verb)
	q.Locks, q.Ticket = locks, ticket
	return l.askReservation(ctx, q)
}

func (l *Locker) askReservation(ctx context.Context, q transport.Request) (st transport.Status, err error) {
	sent := 0
	err = l.tryServers(ctx, l.retries(), dial, func(c *conn) (err error) {
		defer c.close()
		if err := c.requireNode(ctx); err != nil {
			return err
		}
		sent++
		if st, err = c.exchange(ctx, &q, nil); err == nil && st.Fault != nil {
			err = fromFault(st.Fault)
		}
		return err
	})
	if q.Verb == transport.VerbUnreserve && sent > 1 && errors.Is(err, ErrStale) {
		err = fmt.Errorf("%w; an earlier try of this call got no answer, and may have ended it", err)
	}
	return st, err
}

// Extend makes the reservation of Options.Ticket end when limit has passed from now, which may be
// earlier than before. It returns [ErrStale] if the reservation has ended.
func (l *Locker) Extend(ctx context.Context, limit time.Duration) error {
	if limit <= 0 {
		return CheckPositive("Extend", limit)
	}
	o := l.opts
	o.HoldLimit = limit
	_, err := l.sibling(o).useTicket(ctx, transport.VerbExtend, o.ticket, nil)
	return err
}

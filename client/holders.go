package client

import (
	"context"
	"fmt"

	"github.com/lockerd/lockerd/transport"
)

// Holders returns the holds of a lock, the oldest first, without taking it. The list is empty if the
// lock is free. Of a hold's locks, it names only this one.
//
// The answer is linearizable: it was true at some moment during the call. A listed holder may have died or be
// cut off, because a hold lasts until the cluster knows its end. Like a request with [Try], Holders waits
// only 5 s for a server.
func (c *Client) Holders(ctx context.Context, name string) ([]HoldInfo, error) {
	o, err := c.terms(name, []Option{Try()})
	if err != nil {
		return nil, err
	}
	if !c.admit() {
		return nil, ErrClosed
	}
	defer c.active.done()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.open, func() { cancel(ErrClosed) })()
	return c.base.sibling(o).holders(ctx, name)
}

func (l *Locker) holders(ctx context.Context, lock string) ([]HoldInfo, error) {
	q := l.newRequest(transport.VerbWhy)
	q.Locks, q.Holders = []string{lock}, true
	why, err := l.askWhy(ctx, q)
	if err != nil {
		return nil, err
	}
	if len(why.Holders) != why.Holds {
		return nil, fmt.Errorf("%w: the lock %s has %d holds, but the cluster lists only %d of them: upgrade all nodes",
			ErrUnsupported, transport.Excerpt(lock), why.Holds, len(why.Holders))
	}
	holds := make([]HoldInfo, len(why.Holders))
	for i, h := range why.Holders {
		h.Lock, h.Locks, h.Owner = lock, []string{lock}, transport.FromUTF8(h.Owner)
		h.Job, h.Reason = transport.FromUTF8(h.Job), transport.FromUTF8(h.Reason)
		holds[i] = HoldInfo(h.Hold)
	}
	return holds, nil
}

package locker

import (
	"context"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/transport"
)

// Holders returns the holds of Options.Locks, with one entry for each hold and lock. An entry has the mode and
// the slots of that lock alone. Unlike [Locker.Table], the cost does not grow with the other locks of the cluster.
func (l *Locker) Holders(ctx context.Context) (holds []HoldInfo, err error) {
	err = l.tryServers(ctx, l.retries(), dial, func(c *conn) error {
		defer c.close()
		err := c.requireProto2(ctx, "has no table of holds")
		if err != nil {
			return err
		}
		holds = []HoldInfo{}
		for _, lock := range l.opts.Locks {
			more, err := l.askHolders(ctx, c, lock)
			if err != nil {
				return err
			}
			holds = append(holds, more...)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return holds, nil
}

func (l *Locker) askHolders(ctx context.Context, c *conn, lock string) ([]HoldInfo, error) {
	q := l.newRequest(transport.VerbWhy)
	q.Locks, q.Holders, q.ID = []string{lock}, true, l.opts.Request
	err := c.request(&q)
	if err != nil {
		return nil, err
	}
	why, err := c.readWhy(ctx)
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

// ModeOf returns the mode in which a hold has a lock, or "".
func (l *Locker) ModeOf(ctx context.Context, fence uint64, name string) (string, error) {
	why, err := l.Why(ctx, name)
	for _, h := range why.Holders {
		if h.Fence != fence {
			continue
		}
		if i := slices.Index(h.Locks, why.Lock); i >= 0 && i < len(h.Modes) {
			return h.Modes[i], nil
		}
		return h.Mode, nil
	}
	return "", err
}

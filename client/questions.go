package client

import (
	"context"
	"slices"

	"github.com/lockerd/lockerd/internal/holding/locker"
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
	defer c.active.Done()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.open, func() { cancel(ErrClosed) })()
	return c.group.Member(o.Options).Holders(ctx)
}

// Processes asks the nodes of their hosts whether some processes are alive. It tries each server once.
// If that fails, or ctx ends, it returns the answers so far with the error. To wait, use a [Barrier].
func (c *Client) Processes(ctx context.Context, list ...Process) (map[Process]ProcessStatus, error) {
	answers := make(map[Process]ProcessStatus, len(list))
	for part := range slices.Chunk(list, transport.MaxWatches) {
		w := locker.NewProcessWatch(part, func(p Process, s ProcessStatus) { answers[p] = s })
		w.Once = true
		err := w.Try(ctx, c.group)
		if err != nil {
			return answers, err
		}
	}
	return answers, nil
}

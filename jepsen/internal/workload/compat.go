package workload

import (
	"context"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// useOriginalProtocol performs an action like a client of IPC::Locker. Each hold gets a user of its
// own, because the original protocol has no fences. To learn the fence of a hold, the check
// searches the servers' events for the grant to that user.
func (c *Client) useOriginalProtocol(ctx context.Context, a gen.Action) error {
	lock := c.env.lockNames(a.Locks)
	if a.Read {
		_, _ = c.wireRead(lock[0], 1) // the history has the result
		return nil
	}
	c.newIdentity()
	o := c.options(lock)
	o.Try = a.Try
	h, err := c.lockOriginal(o)
	if h == nil {
		return err
	}
	_ = ctxtime.Sleep(ctx, a.Hold)
	c.release(h)
	return nil
}

// lockOriginal takes a lock with the protocol of IPC::Locker.
func (c *Client) lockOriginal(o client.Options) (*Hold, error) {
	return c.wireLock(o, history.Op{
		Process: c.process, F: history.Acquire, Locks: o.Locks, Owner: o.User, Try: o.Try, Node: o.Hosts[0],
	}, 1)
}

package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

// forgottenEvery is the time between two checks of AwaitForgotten.
const forgottenEvery = 500 * time.Millisecond

// Forget ends the holds and waiters of a host that is down, and returns them. It refuses a host that
// still answers. It is for operators. Without r.Now, it waits until the host's jobs with a failover
// time must have paused, which may take longer than Options.Timeout.
func (c *Client) Forget(ctx context.Context, r api.ForgetRequest) (api.Locks, error) {
	ended, err := c.BeginForget(ctx, r)
	if err != nil || r.DryRun {
		return ended, err
	}
	return ended, c.AwaitForgotten(ctx, ended)
}

// BeginForget is like [Client.Forget], but does not wait. The holds with an Ending end later, by themselves.
func (c *Client) BeginForget(ctx context.Context, r api.ForgetRequest) (api.Locks, error) {
	return call[api.Locks](ctx, c, post("/v1/forget", r))
}

// AwaitForgotten waits until the holds that [Client.BeginForget] has returned have ended.
func (c *Client) AwaitForgotten(ctx context.Context, ended api.Locks) error {
	ctx = KeepJSON(ctx, new(json.RawMessage)) // the caller keeps the answer to its own request
	for _, h := range ended.Holds {
		if h.Ending == nil {
			continue
		}
		err := c.awaitEnd(ctx, h)
		if err != nil {
			// err is not wrapped: ErrNotSent or ErrRefused would say that nothing was forgotten.
			return fmt.Errorf("the host is forgotten, but there is %w whether its holds have ended: %v", ErrNoAnswer, err)
		}
	}
	return nil
}

func (c *Client) awaitEnd(ctx context.Context, h api.Hold) error {
	for {
		left, err := c.LocksOn(ctx, h.Host)
		if err != nil || !slices.ContainsFunc(left.Holds, func(o api.Hold) bool { return o.Fence == h.Fence }) {
			return err
		}
		select {
		case <-time.After(forgottenEvery):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

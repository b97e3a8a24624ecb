package admin

import (
	"context"

	"github.com/lockerd/lockerd/cluster/api"
)

// Cancel drops waiters from their queues. It needs the permissions of [Client.Break], and ends no hold.
func (c *Client) Cancel(ctx context.Context, r api.CancelRequest) (api.CancelAnswer, error) {
	return call[api.CancelAnswer](ctx, c, post("/v1/cancel", r))
}

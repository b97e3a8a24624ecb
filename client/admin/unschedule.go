package admin

import (
	"context"

	"github.com/lockerd/lockerd/cluster/api"
)

// Unschedule makes the cluster forget runs of lockersh --once, so that their jobs can run again at once. It
// spares the locks that are in use. It is for administrators.
func (c *Client) Unschedule(ctx context.Context, r api.UnscheduleRequest) (api.UnscheduleAnswer, error) {
	return call[api.UnscheduleAnswer](ctx, c, post("/v1/unschedule", r))
}

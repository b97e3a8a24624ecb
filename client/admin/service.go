package admin

import (
	"context"
	"strconv"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

// ServiceQuery selects a named job under one lock.
type ServiceQuery struct {
	Lock   string
	Job    string        // the default is the name of the lock
	User   string        // count only the holds and standbys of this user
	MinAge time.Duration // count only the holds of at least this age
}

// Service counts the holds of a job that are known to run, and its standbys that could take over. If the cluster
// cannot tell, because it has no leader, the error wraps [ErrNoAnswer].
func (c *Client) Service(ctx context.Context, q ServiceQuery) (api.Service, error) {
	minAge := strconv.FormatInt(q.MinAge.Milliseconds(), 10)
	return call[api.Service](ctx, c, get("/v1/service", "lock", q.Lock, "job", q.Job, "user", q.User, "min_age_ms", minAge))
}

package admin

import (
	"context"
	"strconv"

	"github.com/lockerd/lockerd/cluster/api"
)

// JobQuery selects jobs. The zero value selects all.
type JobQuery struct {
	Lock   string // only the lock with this name
	Prefix string // only the locks whose names begin with this
	User   string // count only the runs and waiters of this user
	Failed bool   // only the jobs that need attention, or have a failure among their recent runs
	Recent bool   // list the recent runs too
	After  string // Next of the previous page
}

// Jobs returns one page of the locks under which commands have run, with their last results. Repeat the
// query with the page's Next as its After, until Next is empty.
func (c *Client) Jobs(ctx context.Context, q JobQuery) (api.Jobs, error) {
	return call[api.Jobs](ctx, c, get("/v1/jobs", "lock", q.Lock, "prefix", q.Prefix, "user", q.User,
		"failed", flag(q.Failed), "recent", flag(q.Recent), "after", q.After))
}

// Output returns the end of the output of a run with lockersh --log. The fence 0 means the run that ended
// last, or a running one if none has ended. It is for the run's user, and for administrators.
func (c *Client) Output(ctx context.Context, lock string, fence uint64) (api.Output, error) {
	return call[api.Output](ctx, c, get("/v1/output", "lock", lock, "fence", strconv.FormatUint(fence, 10)))
}

// Dismiss closes the open failures and the overdue runs of jobs. It is for the jobs' user, and for administrators.
func (c *Client) Dismiss(ctx context.Context, r api.DismissRequest) (api.DismissAnswer, error) {
	return call[api.DismissAnswer](ctx, c, post("/v1/dismiss", r))
}

package admin

import (
	"context"
	"net/http"
	"strconv"

	"github.com/lockerd/lockerd/cluster/api"
)

// JobQuery selects jobs. The zero value selects all.
type JobQuery struct {
	Lock   string // only the lock with this name
	Prefix string // only the locks whose names begin with this
	User   string // count only the runs and waiters of this user
	Job    string // count only those with this name
	Named  bool   // count only those with any name, given or implied
	Failed bool   // only the jobs that need attention, or have a failure among their recent runs
	Recent bool   // list the recent runs too
	After  string // Next of the previous page
}

// Jobs returns one page of the locks under which commands have run, with their last results. Repeat the
// query with the page's Next as its After, until Next is empty.
func (c *Client) Jobs(ctx context.Context, q JobQuery) (api.Jobs, error) {
	page, err := call[api.Jobs](ctx, c, get("/v1/jobs", "lock", q.Lock, "prefix", q.Prefix, "user", q.User,
		"failed", flag(q.Failed), "recent", flag(q.Recent), "after", q.After, "job", q.Job, "named", flag(q.Named)))
	ignored := q.Job != "" && page.Job == "" || q.Named && !page.Named
	if err == nil && ignored {
		return api.Jobs{}, errNoJobNames
	}
	return page, err
}

// errNoJobNames stands for the answer of a node that has ignored the parameter job or named.
var errNoJobNames = &StatusError{Code: http.StatusNotImplemented, Message: "this node or its server is too old to select jobs by name: upgrade it"}

// JobOutput is like [Client.Output] for the last run of the job with this name.
func (c *Client) JobOutput(ctx context.Context, lock, job string) (api.Output, error) {
	o, err := call[api.Output](ctx, c, get(outputPath, "lock", lock, "job", job))
	if err == nil && job != "" && o.Run.Job == "" {
		return api.Output{}, errNoJobNames
	}
	return o, err
}

// Output returns the end of the output of a run with lockersh --log. The fence 0 means the run that ended
// last, or a running one if none has ended. It is for the run's user, and for operators.
func (c *Client) Output(ctx context.Context, lock string, fence uint64) (api.Output, error) {
	return call[api.Output](ctx, c, get(outputPath, "lock", lock, "fence", strconv.FormatUint(fence, 10)))
}

// Dismiss closes the open failures and the overdue runs of jobs. It is for the jobs' user, and for administrators.
func (c *Client) Dismiss(ctx context.Context, r api.DismissRequest) (api.DismissAnswer, error) {
	return call[api.DismissAnswer](ctx, c, post("/v1/dismiss", r))
}

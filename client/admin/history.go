package admin

import (
	"context"
	"strconv"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

// HistoryQuery selects records of the history. The zero value selects all.
type HistoryQuery struct {
	Lock   string // only the lock with this name
	Prefix string // only the locks whose names begin with this
	Host   string
	User   string // as the owner, or as the user who has acted
	Failed bool   // only the holds that have failed

	Since, Until time.Time // only the records that overlap this time

	Limit  int    // the most records in the page, up to 10,000; 0 means 1,000
	Cursor string // Next of the previous page
}

// History returns one page of past and running holds, of waits that got no lock, and of administrators'
// actions. Repeat the query with the page's Next as its Cursor, until Next is empty.
func (c *Client) History(ctx context.Context, q HistoryQuery) (api.History, error) {
	return call[api.History](ctx, c, get("/v1/history", "lock", q.Lock, "prefix", q.Prefix, "host", q.Host, "user", q.User, "failed", flag(q.Failed),
		"since", moment(q.Since), "until", moment(q.Until), "limit", strconv.Itoa(q.Limit), "cursor", q.Cursor))
}

// Usage says how much a lock was used in a period. A zero time leaves that end of the period open.
func (c *Client) Usage(ctx context.Context, lock string, since, until time.Time) (api.Usage, error) {
	return call[api.Usage](ctx, c, get("/v1/usage", "lock", lock, "since", moment(since), "until", moment(until)))
}

// Usages is like [Client.Usage], for each used lock and each pool whose name begins with prefix.
func (c *Client) Usages(ctx context.Context, prefix string, since, until time.Time) ([]api.Usage, error) {
	return call[[]api.Usage](ctx, c, get("/v1/usages", "prefix", prefix, "since", moment(since), "until", moment(until)))
}

func moment(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339Nano)
}

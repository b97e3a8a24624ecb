package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

// Break ends the holds of locks. If nothing was held, the lists of the answer are empty. A holder
// such as lockersh first gets time to end its job. Break waits until all broken holds have ended,
// which may take longer than Options.Timeout.
//
// No lock moves while its holder may still work. The error is [ErrStillHeld] if such a holder outlives its
// time, and [ErrRefused] if it has asked for none, or has left a container behind.
func (c *Client) Break(ctx context.Context, r api.BreakRequest) (api.BreakAnswer, error) {
	a, err := c.breakAndWait(ctx, r)
	if err != nil || len(a.Ending) == 0 {
		return a, err
	}
	var stillHeld error
	for ; len(a.Ending) > 0; a.Ending = a.Ending[1:] {
		r.Fence = a.Ending[0]
		switch err := c.awaitBroken(ctx, r); {
		case errors.Is(err, ErrStillHeld):
			stillHeld = cmp.Or(stillHeld, err)
		case err != nil:
			// err is not wrapped: ErrNotSent or ErrRefused would say that nothing was broken.
			return a, fmt.Errorf("the locks are broken, but there is %w whether their jobs have ended: %v", ErrNoAnswer, err)
		}
	}
	a.Ending = nil
	if stillHeld != nil {
		return api.BreakAnswer{}, stillHeld
	}
	if kept, ok := ctx.Value(jsonKey{}).(*json.RawMessage); ok {
		*kept, err = json.Marshal(a)
	}
	return a, err
}

// BeginBreak is like [Client.Break], but does not wait. The holds in the answer's Ending end later, by themselves.
func (c *Client) BeginBreak(ctx context.Context, r api.BreakRequest) (api.BreakAnswer, error) {
	return call[api.BreakAnswer](ctx, c, request{path: "/v1/break", query: url.Values{"wait_ms": {"0"}}, body: r})
}

// BreakNow is like [Client.Break], but ends the holds at once. Their jobs may still run when the next
// ones start.
func (c *Client) BreakNow(ctx context.Context, r api.BreakRequest) (api.BreakAnswer, error) {
	return call[api.BreakAnswer](ctx, c, request{path: "/v1/break", query: url.Values{"now": {"1"}}, body: r})
}

// breakAndWait sends one request, which the node answers within half of the timeout.
func (c *Client) breakAndWait(ctx context.Context, r api.BreakRequest) (api.BreakAnswer, error) {
	wait := strconv.FormatInt(min(c.options.Timeout/2, time.Minute).Milliseconds(), 10)
	return call[api.BreakAnswer](ctx, c, request{path: "/v1/break", query: url.Values{"wait_ms": {wait}}, body: r})
}

// awaitBroken waits until the hold with r.Fence has ended. A break that names a fence is safe to repeat.
func (c *Client) awaitBroken(ctx context.Context, r api.BreakRequest) error {
	for {
		a, err := c.breakAndWait(ctx, r)
		if e, ok := errors.AsType[*StatusError](err); ok && e.Code == http.StatusConflict {
			return nil
		}
		if err != nil || len(a.Ending) == 0 {
			return err
		}
	}
}

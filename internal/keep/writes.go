package keep

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/explain"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/holdtime"
)

// pinPause is the time between two tries to pin a hold before its job starts.
const pinPause = 500 * time.Millisecond

// pinByWrites names the writes that would arrive after a pause of the job, or returns "".
func (j Job) pinByWrites(terms holder.Terms) string {
	mount := j.Processes.WritesTo()
	if mount == "" || !terms.WritesPin() {
		return ""
	}
	return explain.WritesTo(mount)
}

// awaitPin keeps a job from its first write until its lock can no longer fail over. In an outage, the job
// waits as a paused one would.
func (c *Call) awaitPin(ctx context.Context, j Job, l *client.Locker) *Failure {
	for j.pinByWrites(c.Terms) != "" {
		asking, cancel := context.WithTimeout(ctx, holdtime.PingTimeout)
		err := l.ConfirmPin(asking)
		cancel()
		switch {
		case err == nil:
			return nil
		case errors.Is(err, client.ErrLost), errors.Is(err, client.ErrRefused), errors.Is(err, client.ErrUnsupported), ctx.Err() != nil:
			return &Failure{Status: holder.StatusLost, Err: fmt.Errorf("the command was not started, because its hold could not be pinned: %w", err)}
		}
		failure := c.Sleep(pinPause)
		if failure != nil {
			return failure
		}
	}
	return nil
}

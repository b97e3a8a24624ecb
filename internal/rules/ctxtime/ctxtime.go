// Package ctxtime has a sleep that a context can interrupt.
package ctxtime

import (
	"context"
	"time"
)

// Sleep waits until d has passed or ctx has ended. It returns the cause of the end of ctx, or nil. So a
// loop stops after the end of ctx even if d is 0.
func Sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

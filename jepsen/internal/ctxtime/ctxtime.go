// Package ctxtime has a sleep that a context can interrupt.
package ctxtime

import (
	"context"
	"time"
)

// Sleep waits until d has passed or ctx has ended. It returns ctx.Err(), so a loop stops after the
// end of ctx even if d is 0.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

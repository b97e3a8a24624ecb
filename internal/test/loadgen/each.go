package loadgen

import (
	"context"
	"sync"
)

// Each calls f for 0 to n-1 in parallel, at most limit calls at a time, and waits for all of
// them. The first error ends the context of the other calls, and is returned.
// If ctx itself has ended, context.Cause(ctx) is returned instead.
func Each(ctx context.Context, n, limit int, f func(ctx context.Context, i int) error) error {
	inner, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	slots := make(chan struct{}, limit)
	var wg sync.WaitGroup
	for i := range n {
		select {
		case slots <- struct{}{}:
		case <-inner.Done():
		}
		if inner.Err() != nil {
			break
		}
		wg.Go(func() {
			if err := f(inner, i); err != nil {
				cancel(err)
			}
			<-slots
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return context.Cause(inner)
}

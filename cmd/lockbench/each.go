package main

import (
	"context"
	"errors"
	"sync"
	"time"
)

// parallelDials is how many connections are made at a time.
const parallelDials = 256

// each calls f for 0 to n-1 in parallel, at most limit calls at a time, and waits for all of
// them. The first error ends the context of the other calls, and is returned unless it is or wraps
// context.Canceled. If ctx itself has ended, context.Cause(ctx) is returned instead.
func each(ctx context.Context, n, limit int, f func(ctx context.Context, i int) error) error {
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
	if err := context.Cause(inner); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// connectAll connects n clients, spread over the servers. The connections are closed when ctx ends,
// even if connectAll has returned an error.
func connectAll(ctx context.Context, n, proto int, ports []port) ([]*conn, error) {
	conns := make([]*conn, n)
	err := each(ctx, n, parallelDials, func(ctx context.Context, i int) (err error) {
		conns[i], err = dialerFor(i, proto, ports[i%len(ports)]).connect(ctx)
		return err
	})
	context.AfterFunc(ctx, func() {
		for _, c := range conns {
			if c != nil {
				_ = c.Close()
			}
		}
	})
	return conns, err
}

// pause waits for the time d. If the context ends first, pause returns the cause.
func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

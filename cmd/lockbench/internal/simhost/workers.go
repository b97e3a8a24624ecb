package simhost

import (
	"context"
	"sync"
)

// workers runs each step of a job at once, on a goroutine that has run one before if possible. A real agent has a
// lasting goroutine for each job. A new one would first have to grow its stack, which costs as much as the step.
type workers struct {
	mu   sync.Mutex
	idle []chan func() // the latest is used first, because its stack is in the cache
}

// maxIdle bounds the goroutines that a burst leaves behind.
const maxIdle = 4096

func (w *workers) run(ctx context.Context, step func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	last := len(w.idle) - 1
	if last < 0 {
		go w.work(ctx, step)
		return
	}
	w.idle[last] <- step
	w.idle = w.idle[:last]
}

func (w *workers) work(ctx context.Context, step func()) {
	next := make(chan func(), 1)
	for {
		step()
		w.mu.Lock()
		stays := len(w.idle) < maxIdle
		if stays {
			w.idle = append(w.idle, next)
		}
		w.mu.Unlock()
		if !stays {
			return
		}
		select {
		case step = <-next:
		case <-ctx.Done():
			return
		}
	}
}

package settle

import (
	"context"
	"sync"
)

// batches makes one call at a time for each key. So a file server that hangs ties up only one, however many jobs are killed.
type batches[K comparable, R any] struct {
	call func(K) R
	run  func(func())

	mu   sync.Mutex
	next map[K]*batch[R] // has a key while its goroutine runs
}

// A batch is one call, which serves all callers that have joined before its start.
type batch[R any] struct {
	done   chan struct{}
	result R
}

func newBatches[K comparable, R any](ctx context.Context, run func(func()), call func(context.Context, K) R) *batches[K, R] {
	return &batches[K, R]{call: func(key K) R { return call(ctx, key) }, run: run, next: make(map[K]*batch[R])}
}

// join returns a call that begins from now on.
func (bs *batches[K, R]) join(key K) *batch[R] {
	bs.mu.Lock()
	b, running := bs.next[key]
	if b == nil {
		b = &batch[R]{done: make(chan struct{})}
		bs.next[key] = b
	}
	bs.mu.Unlock()
	if !running {
		bs.run(func() { bs.makeCalls(key) })
	}
	return b
}

func (bs *batches[K, R]) makeCalls(key K) {
	for b := bs.take(key); b != nil; b = bs.take(key) {
		b.result = bs.call(key)
		close(b.done)
	}
}

// take returns nil if no caller waits for a further call.
func (bs *batches[K, R]) take(key K) *batch[R] {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	b := bs.next[key]
	bs.next[key] = nil
	if b == nil {
		delete(bs.next, key)
	}
	return b
}

func (b *batch[R]) await(ctx context.Context) (result R, err error) {
	select {
	case <-b.done:
		return b.result, nil
	case <-ctx.Done():
		return result, context.Cause(ctx)
	}
}

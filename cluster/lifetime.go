package cluster

import (
	"context"
	"sync"

	"github.com/hashicorp/go-hclog"
)

// lifetime owns a node's goroutines, and records why the node stops.
type lifetime struct {
	log    hclog.Logger
	ctx    context.Context
	cancel context.CancelCauseFunc
	done   chan struct{} // closed when the node has failed or is closed

	mu      sync.Mutex
	wg      sync.WaitGroup // counts the goroutines; see enter
	stopped bool
	err     error
}

func newLifetime(ctx context.Context, log hclog.Logger) *lifetime {
	l := &lifetime{log: log, done: make(chan struct{})}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	return l
}

// enter adds one to wg and returns true, unless the node has stopped. A call of wg.Wait after stop
// therefore waits for all work that will ever enter.
func (l *lifetime) enter(wg *sync.WaitGroup) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.stopped {
		wg.Add(1)
	}
	return !l.stopped
}

// run calls f in a new goroutine, unless the node has stopped. f must return when l.ctx ends.
func (l *lifetime) run(f func()) {
	if l.enter(&l.wg) {
		go func() {
			defer l.wg.Done()
			f()
		}()
	}
}

// fail stops the node because of an error after which it cannot go on.
func (l *lifetime) fail(err error) { l.end(err, l.cancel) }

// leave is like fail, for a server that no longer belongs to the cluster. Unlike fail, it does not
// cancel l.ctx, so that Close can still tell the clients which other nodes to use.
func (l *lifetime) leave(err error) { l.end(err, func(error) {}) }

func (l *lifetime) end(err error, cancel context.CancelCauseFunc) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil && !l.stopped {
		l.err = err
		l.log.Error("the node stops", "error", err)
		cancel(err)
		close(l.done)
	}
}

// failure returns the error of the first call of fail or leave, or nil.
func (l *lifetime) failure() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// stop tells all goroutines to end. From then on run, fail and leave do nothing.
func (l *lifetime) stop() {
	l.mu.Lock()
	l.stopped = true
	l.mu.Unlock()
	l.cancel(ErrClosed)
}

// signal wakes the receiver of ch, whose buffer must have size 1. It never blocks: signals that
// have not been received yet merge into one.
func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

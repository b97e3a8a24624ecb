// Package life owns the goroutines of a node, and records why the node stops.
//
// All parts of a node share one [Lifetime]. They start their goroutines with Run, and these return when
// its context ends. A part that meets a fatal error calls Fail. The program then sees Done, and closes the node.
//
// To close, the node calls Stop, unblocks its goroutines, and calls Wait. No goroutine can start after
// Stop, so the node may close its files when Wait has returned. Its last call is Finish.
package life

import (
	"context"
	"sync"

	"github.com/hashicorp/go-hclog"
)

// Lifetime owns a node's goroutines, and records why the node stops.
type Lifetime struct {
	log    hclog.Logger
	ctx    context.Context
	cancel context.CancelCauseFunc
	done   chan struct{} // closed when the node has failed or is closed

	mu      sync.Mutex
	wg      sync.WaitGroup // counts the goroutines; see Enter
	stopped bool
	err     error
}

// New returns a lifetime whose context has the values of ctx, but does not end with it.
func New(ctx context.Context, log hclog.Logger) *Lifetime {
	l := &Lifetime{log: log, done: make(chan struct{})}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	return l
}

// Enter adds one to wg and returns true, unless the node has stopped. A call of wg.Wait after Stop
// therefore waits for all work that will ever enter.
func (l *Lifetime) Enter(wg *sync.WaitGroup) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.stopped {
		wg.Add(1)
	}
	return !l.stopped
}

// Run calls f in a new goroutine, unless the node has stopped. f must return when the context ends.
func (l *Lifetime) Run(f func()) {
	if l.Enter(&l.wg) {
		go func() {
			defer l.wg.Done()
			f()
		}()
	}
}

// Fail stops the node because of an error after which it cannot go on.
func (l *Lifetime) Fail(err error) { l.end(err, l.cancel) }

// Leave is like Fail, for a server that no longer belongs to the cluster. Unlike Fail, it does not
// end the context, so that the node can still tell the clients which other nodes to use.
func (l *Lifetime) Leave(err error) { l.end(err, func(error) {}) }

func (l *Lifetime) end(err error, cancel context.CancelCauseFunc) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil && !l.stopped {
		l.err = err
		l.log.Error("the node stops", "error", err)
		cancel(err)
		close(l.done)
	}
}

// Err returns the error of the first call of Fail or Leave, or nil.
func (l *Lifetime) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// Stop tells all goroutines to end. From then on Run, Fail and Leave do nothing.
func (l *Lifetime) Stop(cause error) {
	l.mu.Lock()
	l.stopped = true
	l.mu.Unlock()
	l.cancel(cause)
}

// Context ends when the node fails or stops. Its cause says why.
func (l *Lifetime) Context() context.Context { return l.ctx }

// Wait waits for the goroutines of Run. Call it after Stop.
func (l *Lifetime) Wait() { l.wg.Wait() }

// Finish closes the channel of Done. Call it once, after Stop, and only if Err is nil.
func (l *Lifetime) Finish() { close(l.done) }

// Done is closed by Fail, Leave or Finish.
func (l *Lifetime) Done() <-chan struct{} { return l.done }

// Signal wakes the receiver of ch, whose buffer must have size 1. It never blocks: signals that
// have not been received yet merge into one.
func Signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

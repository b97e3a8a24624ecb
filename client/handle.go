package client

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// unlockTime is how long [Hold.Unlock] waits for the cluster. It allows for a restart and an election.
const unlockTime = 10 * time.Second

// A Hold is one grant of a lock. It has no time limit, and ends at the latest with this process. The
// cluster sees the end of a process only if its host runs a node or a pidstatd: on other hosts, use
// [Lease]. Goroutines may share a Hold.
type Hold struct {
	client *Client
	locker *Locker
	fence  uint64
	grant  Grant
	ctx    context.Context
	cancel context.CancelCauseFunc

	lost     func() error // says why the hold is lost; call it only after the loss
	released sync.Once
	over     chan struct{} // closed after the release
	err      error         // the result of the release
}

// holdKey finds a Hold in its context.
type holdKey struct {
	client *Client
	name   string
}

func (c *Client) newHold(parent context.Context, l *Locker) *Hold {
	grant := l.current.Load()
	h := &Hold{client: c, locker: l, fence: grant.Fence, grant: grant.Grant, over: make(chan struct{})}
	h.lost = sync.OnceValue(func() error { return fmt.Errorf("%w: %v", ErrLost, grant.loss.Load()) })
	h.ctx, h.cancel = context.WithCancelCause(context.WithValue(parent, holdKey{c, h.Name()}, h))
	return h
}

// watch ends the context at a loss. It calls closed if the Client is closed first. It returns when
// the hold has ended.
func (h *Hold) watch(losses <-chan Loss, closed func()) {
	select {
	case _, lost := <-losses:
		if lost {
			if h.cancel(h.lost()); h.locker.opts.Notice > 0 {
				h.awaitRelease(closed)
				return
			}
			_ = h.Unlock() // frees the connection; the user's own Unlock gets the error
		}
	case <-h.client.open.Done():
		closed()
	}
}

// awaitRelease goes on watching the Client after a loss with notice. Only the user knows when the
// work has ended, and the next holder waits for that.
func (h *Hold) awaitRelease(closed func()) {
	select {
	case <-h.over:
	case <-h.client.open.Done():
		closed()
	}
}

// Slots returns the numbers of the hold's slots, from 0. No other holder has the same number.
func (h *Hold) Slots() []uint32 { return slices.Clone(h.grant.Slots) }

// SlotsOf returns the numbers in one pool: see [TakeFrom].
func (h *Hold) SlotsOf(pool string) []uint32 { return h.grant.SlotsOf(pool) }

// Name returns the name of the lock.
func (h *Hold) Name() string { return h.locker.opts.Locks[0] }

// Fence returns a number that is larger than the fence of every earlier hold. With it, the protected
// resource can refuse the writes of an earlier holder.
func (h *Hold) Fence() uint64 { return h.fence }

// Context returns a context that ends with the hold. After a loss, its [context.Cause] wraps [ErrLost].
func (h *Hold) Context() context.Context { return h.ctx }

// Unlock ends the hold's context, and releases the lock. It returns [ErrLost] if the hold had ended
// before, [ErrUncertain] if that is unknown, and [ErrUnconfirmed] if the cluster has not answered
// within 10 s. Further calls return the same result.
func (h *Hold) Unlock() error { return h.release(transport.Exit{}) }

func (h *Hold) release(exit transport.Exit) error {
	h.released.Do(func() {
		defer h.client.active.done()
		defer close(h.over)
		h.cancel(nil)
		if h.locker.opts.Once == 0 {
			exit = transport.Exit{} // the hold is not a run
		}
		ctx, cancel := context.WithTimeoutCause(context.Background(), unlockTime, ErrUnconfirmed)
		defer cancel()
		wasLost := !h.locker.Locked()
		if h.err = h.locker.unlockWith(ctx, exit); wasLost {
			h.err = h.lost()
		}
	})
	return h.err
}

// excludes reports whether a request with the options o has to wait for the end of h.
func (h *Hold) excludes(o *Options) bool {
	own := &h.locker.opts
	_, holdsPart := own.Amounts[h.Name()]
	_, wantsPart := o.Amounts[h.Name()]
	holdsPart = holdsPart || own.Slots > 1 || own.Slots == 0 && h.grant.Slots != nil && h.grant.Takes == nil
	compatible := own.Shared && o.Shared || o.Ticket != "" || holdsPart && (wantsPart || o.Slots > 1 || o.Take > 0)
	return h.locker.Locked() && !compatible
}

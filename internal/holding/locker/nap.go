package locker

import (
	"context"
	"sync"
	"time"
)

// This file starts the goroutines of a hold only if it lasts. Each new goroutine wakes a thread, and so would a
// timer for each hold. The Python client does the same in _Request._nap.

// napTime is the longest delay of a new hold's monitor, and so of the news of a loss just after the grant.
const napTime = 5 * time.Millisecond

// napMargin is the least time that a napping hold has for its work after a loss, and until a loss by its own clock.
// It also bounds the age of its grant.
const napMargin = 100 * napTime

// naps lets all holds that begin within napTime share a timer. The zero value is ready for use.
type naps struct {
	mu      sync.Mutex
	present context.Context
}

// join returns a context that ends within napTime.
func (n *naps) join() context.Context {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.present == nil || n.present.Err() != nil {
		var end context.CancelFunc
		n.present, end = context.WithCancel(context.Background())
		time.AfterFunc(napTime, end)
	}
	return n.present
}

// mayNap reports whether nothing about a new grant is urgent. After a long wait, this process may have been stopped,
// and the news of a loss may be waiting right behind the grant. With Options.Dial, the holder may be a test in
// virtual time, which expects such news before any time passes.
func (h *hold) mayNap(asked, now time.Duration) bool {
	o := &h.l.opts
	_, left := h.left(now)
	hasTime := min(left, o.Notice) >= napMargin
	isFresh := now-asked < napMargin
	return hasTime && isFresh && h.proto == 2 && !h.hasLost() && o.Hooks.Renewed == nil && o.Dial == nil
}

// GoIfLasting runs watch in a goroutine as soon as the current hold can report a loss. If the hold is released
// before that, watch never runs. Call it at most once for each hold.
func (l *Locker) GoIfLasting(watch func()) {
	waits := l.current.Load().companion.CompareAndSwap(nil, &watch)
	if !waits {
		go watch()
	}
}

// monitorRuns is hold.companion from the start of the monitor on.
var monitorRuns = new(func())

// startCompanion is the monitor's part in GoIfLasting.
func (h *hold) startCompanion() {
	watch := h.companion.Swap(monitorRuns)
	if watch != nil {
		go (*watch)()
	}
}

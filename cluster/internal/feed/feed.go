// Package feed sends the lock table's events to watchers, and remembers why holds have ended.
package feed

import (
	"sync"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Feed sends the table's events to all watchers. A watcher that does not keep up is dropped:
// its channel closes.
type Feed struct {
	mu       sync.Mutex
	watchers map[chan schema.Event]struct{}
	closed   bool
}

// New returns a Feed without watchers.
func New() *Feed { return &Feed{watchers: make(map[chan schema.Event]struct{})} }

// Subscribe returns a channel with all events from now on, and a function that cancels the
// subscription. The channel's capacity is buffer. If an event finds the channel full, the channel
// is closed. The cancel function, [Feed.Skip] and [Feed.Close] also close it.
func (f *Feed) Subscribe(buffer int) (<-chan schema.Event, func()) {
	ch := make(chan schema.Event, buffer)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		close(ch)
		return ch, func() {}
	}
	f.watchers[ch] = struct{}{}
	return ch, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.drop(ch)
	}
}

func (f *Feed) drop(ch chan schema.Event) {
	if _, ok := f.watchers[ch]; ok {
		delete(f.watchers, ch)
		close(ch)
	}
}

// Publish sends events to all watchers.
func (f *Feed) Publish(events []schema.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for ch := range f.watchers {
		for _, e := range events {
			select {
			case ch <- e:
				continue
			default:
			}
			f.drop(ch)
			break
		}
	}
}

// Skip tells the watchers that they have missed events: their channels close.
func (f *Feed) Skip() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for ch := range f.watchers {
		f.drop(ch)
	}
}

// Close closes the channels of all watchers.
func (f *Feed) Close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	for ch := range f.watchers {
		f.drop(ch)
	}
}

// Watched reports whether the feed has any watchers.
func (f *Feed) Watched() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.watchers) > 0
}

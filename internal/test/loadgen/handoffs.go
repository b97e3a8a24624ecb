package loadgen

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// Queue is one lock with the clients that pass it on.
type Queue struct {
	Holder  Locker   // has the lock already
	Waiters []Locker // are queued already, so their Lock only waits for the grant
}

// Handoffs is the result of [Queue.Pass].
type Handoffs struct {
	Times  Samples
	Order  []int         // indexes of the measured waiters, in the order of their grants
	Length time.Duration // from the first Unlock until the last grant, or until the limit
}

// Pass hands the lock through the queue: each waiter releases the lock as soon as it gets it. A handoff
// begins when a client calls Unlock, and ends when the next one's Lock returns.
//
// Pass measures the handoffs that happen within limit. Even after limit, it lets every waiter get and
// release the lock. A waiter that just disconnected could still be granted the lock, and would never
// release it. That matters if the servers outlive the measurement.
func (q Queue) Pass(ctx context.Context, limit time.Duration) (Handoffs, error) {
	var (
		mu              sync.Mutex
		h               Handoffs
		began, released time.Time // when the first and the latest holder called Unlock
	)
	release := func(ctx context.Context) error {
		defer interruptWith(ctx, q.Holder)()
		mu.Lock()
		began = time.Now()
		released = began
		mu.Unlock()
		return q.Holder.Unlock(ctx)
	}
	err := Each(ctx, len(q.Waiters)+1, len(q.Waiters)+1, func(ctx context.Context, i int) error {
		if i == len(q.Waiters) {
			return release(ctx) // in the last goroutine to start, so the waiters are in Lock or about to be
		}
		w := q.Waiters[i]
		defer interruptWith(ctx, w)()
		if err := w.Lock(ctx); err != nil {
			return fmt.Errorf("wait for the lock: %w", err)
		}
		mu.Lock()
		now := time.Now()
		if now.Sub(began) <= limit {
			h.Times, h.Order = append(h.Times, now.Sub(released)), append(h.Order, i)
		}
		h.Length, released = min(now.Sub(began), limit), now
		mu.Unlock()
		if err := w.Unlock(ctx); err != nil {
			return fmt.Errorf("unlock: %w", err)
		}
		return nil
	})
	return h, err
}

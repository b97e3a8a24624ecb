package clientport

import (
	"context"
	"sync"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// This file keeps the LOCKs of a burst in their order, although each has its own session: see transport.Order.

const (
	// orderPatience is how long a LOCK waits for the one before it, whose connection may have failed.
	orderPatience = 2 * time.Second
	// A number is remembered for at least orderMemory, unless maxBatons newer ones have come.
	orderMemory = 10 * time.Second
	maxBatons   = 1 << 15
)

var errOutOfOrder = transport.Faultf(transport.WordOutOfOrder, "the request before this one has not arrived; ask again")

// batons has a channel for each number of an Order. It is closed when that LOCK has been passed on. Either of the
// two LOCKs may arrive first. The later one removes the entry, and unused entries leave with their generation.
type batons struct {
	mu         sync.Mutex
	young, old map[uint64]chan struct{}
	turned     time.Time // when young began
}

// find returns the channel of a number. The caller holds b.mu.
func (b *batons) find(number uint64) chan struct{} {
	if c := b.young[number]; c != nil {
		return c
	}
	if c := b.old[number]; c != nil {
		return c
	}
	if len(b.young) >= maxBatons || time.Since(b.turned) > orderMemory {
		b.young, b.old, b.turned = make(map[uint64]chan struct{}), b.young, time.Now()
	}
	c := make(chan struct{})
	b.young[number] = c
	return c
}

func (b *batons) pass(number uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := b.find(number)
	select {
	case <-c: // a client has used the number twice
	default:
		close(c)
	}
}

// await reports whether the LOCK with this number was passed on in time.
func (b *batons) await(ctx context.Context, number uint64) (passed bool) {
	b.mu.Lock()
	c := b.find(number)
	b.mu.Unlock()
	select {
	case <-c:
		passed = true
	case <-time.After(orderPatience):
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.young, number)
	delete(b.old, number)
	return passed
}

// awaitEarlier lets a LOCK wait for the one before it, and gives it a fault if that one stays away.
func (s *session) awaitEarlier(q *transport.Request) {
	inOrder := q.Order.Earlier == 0 || s.cfg.batons.await(s.ctx, q.Order.Earlier)
	switch {
	case inOrder:
		s.baton = q.Order.Own
	case q.Fault == nil:
		q.Fault = errOutOfOrder
	}
}

// letLaterPass is called when the session's LOCK can no longer be overtaken, or has been refused.
func (s *session) letLaterPass() {
	if s.baton != 0 {
		s.cfg.batons.pass(s.baton)
		s.baton = 0
	}
}

type submittedKey struct{}

// Submitted tells the caller of [Node.Acquire] that all later requests of this node reach the table after its own.
// Call it on the goroutine of Acquire, with its context. Otherwise the next LOCK of a burst waits for the answer.
func Submitted(ctx context.Context) {
	if s, ok := ctx.Value(submittedKey{}).(*session); ok {
		s.letLaterPass()
	}
}

// acquireContext returns the context for Node.Acquire.
func (s *session) acquireContext(ctx context.Context) context.Context {
	if s.baton == 0 {
		return ctx
	}
	return context.WithValue(ctx, submittedKey{}, s)
}

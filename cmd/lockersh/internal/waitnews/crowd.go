package waitnews

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// This file lets the calls of one process share what they learn of a busy lock. When thousands give up together, their
// questions would otherwise keep the node from answering them, and the calls that are still on their way.

const (
	// freshTime is how long an answer is good for other calls.
	freshTime = time.Second
	// maxRemembered bounds each map of a Crowd.
	maxRemembered = 1024
)

// A Crowd is the calls of one process for one cluster. The zero value is ready for use. nil is a process with one call.
type Crowd struct {
	mu      sync.Mutex
	busy    map[string]time.Time // by the names of a request: when a server last had such a request in a queue
	answers map[question]*answer
}

type question struct{ verb, user, locks string }

type answer struct {
	asked time.Time
	ready chan struct{}
	value any
	err   error
}

func keyOf(locks []string) string { return strings.Join(locks, " ") }

// remember forgets all other entries of a full map.
func remember[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil || len(*m) >= maxRemembered {
		*m = make(map[K]V)
	}
	(*m)[key] = value
}

// NoteBusy says that a request for these locks is in a queue.
func (c *Crowd) NoteBusy(locks []string) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	remember(&c.busy, keyOf(locks), time.Now())
}

// WasBusy reports whether a request for these locks was in a queue during the last freshTime of a wait, or later.
func (c *Crowd) WasBusy(locks []string, began time.Time, limit time.Duration) bool {
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.busy[keyOf(locks)].Before(began.Add(max(limit-freshTime, 0)))
}

// share returns the answer to a question that was asked after the time began, and at most freshTime ago.
// If there is none, it calls ask. Nobody may change the result.
func share[T any](ctx context.Context, c *Crowd, q question, began time.Time, ask func() (T, error)) (value T, err error) {
	if c == nil {
		return ask()
	}
	c.mu.Lock()
	a := c.answers[q]
	mustAsk := a == nil || a.asked.Before(began) || time.Since(a.asked) > freshTime
	if mustAsk {
		a = &answer{asked: time.Now(), ready: make(chan struct{})}
		remember(&c.answers, q, a)
	}
	c.mu.Unlock()
	if mustAsk {
		value, err = ask()
		a.value, a.err = value, err
		close(a.ready)
		return value, err
	}
	select {
	case <-a.ready:
		return a.value.(T), a.err
	case <-ctx.Done():
		return value, context.Cause(ctx)
	}
}

func (s Reporter) why(ctx context.Context, l *locker.Locker, name string) (api.Why, error) {
	return share(ctx, s.Crowd, question{"why", l.User(), name}, s.Began, func() (api.Why, error) { return l.Why(ctx, name) })
}

// Owner is l.Owner. The answer may be that for another call.
func (s Reporter) Owner(ctx context.Context, l *locker.Locker) (string, error) {
	return share(ctx, s.Crowd, question{"owner", l.User(), keyOf(s.Locks)}, s.Began, func() (string, error) { return l.Owner(ctx) })
}

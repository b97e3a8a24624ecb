// Package pace lets important work go first on a busy node.
//
// Go's scheduler has no priorities: a grant waits behind every goroutine that is ready to run. So bulk
// work, such as listings, passes a [Gate], one piece at a time and in the order of arrival. A piece that waits costs nothing.
//
// In the same way, new requests must not crowd out running jobs. A [Window] keeps them at their node while
// the leader is behind, and the leader's [Queue] lets renewals and releases pass those that have arrived.
package pace

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// maxRest bounds the rest after one piece, which may have been slow only because the host stood still.
const maxRest = time.Second

// Gate rests for as long as it has worked, so its work takes at most half a core. It counts elapsed
// time, so the work yields more on a busy host. A nil Gate lets everything pass.
type Gate struct {
	burst time.Duration
	turn  chan struct{} // a mutex whose wait can be cancelled; guards next
	next  time.Time     // the next piece starts no earlier

	mu     sync.Mutex
	queued map[string]*shared // the work of Share that has not begun
}

type shared struct {
	callers int // guarded by Gate.mu

	done   bool // guarded by Gate.turn, like the result
	result []byte
	err    error
}

// New returns a Gate that, after a quiet time, works for burst before it begins to rest.
func New(burst time.Duration) *Gate {
	return &Gate{burst: burst, turn: make(chan struct{}, 1), queued: make(map[string]*shared)}
}

// Do calls work when its turn has come, unless ctx ends first. work must not wait for the network.
func (g *Gate) Do(ctx context.Context, work func()) error {
	if g == nil {
		work()
		return nil
	}
	select {
	case g.turn <- struct{}{}:
		defer func() { <-g.turn }()
	case <-ctx.Done():
		return busy(ctx)
	}
	if rest := time.Until(g.next); rest > 0 {
		select {
		case <-time.After(rest):
		case <-ctx.Done():
			return busy(ctx)
		}
	}
	began := time.Now()
	work()
	took := time.Since(began)
	if earliest := began.Add(-g.burst); g.next.Before(earliest) {
		g.next = earliest
	}
	g.next = g.next.Add(took + min(took, maxRest))
	return nil
}

func busy(ctx context.Context) error {
	return fmt.Errorf("wait behind other large reads of the lock table: %w", context.Cause(ctx))
}

// Share is Do for work whose result depends only on key and on the time. All callers that wait with
// one key get the same result, which they must not change. It is never older than the call.
func (g *Gate) Share(ctx context.Context, key string, work func() ([]byte, error)) ([]byte, error) {
	s := g.join(key)
	defer g.leave(key, s)
	err := g.Do(ctx, func() {
		if !s.done {
			g.mu.Lock()
			delete(g.queued, key)
			g.mu.Unlock()
			s.result, s.err = work()
			s.done = true
		}
	})
	if err != nil {
		return nil, err
	}
	return s.result, s.err
}

func (g *Gate) join(key string) *shared {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.queued[key]
	if s == nil {
		s = new(shared)
		g.queued[key] = s
	}
	s.callers++
	return s
}

func (g *Gate) leave(key string, s *shared) {
	g.mu.Lock()
	defer g.mu.Unlock()
	s.callers--
	if s.callers == 0 && g.queued[key] == s {
		delete(g.queued, key)
	}
}

// Each encodes a long list in pieces. It calls add for each index below n. When add reports that its
// buffer is full, Each calls flush outside the gate, so that a slow reader delays nobody else.
func (g *Gate) Each(ctx context.Context, n int, add func(i int) (full bool), flush func() error) error {
	for i := 0; i < n; {
		full := false
		err := g.Do(ctx, func() {
			for ; i < n && !full; i++ {
				full = add(i)
			}
		})
		if err == nil && full {
			err = flush()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

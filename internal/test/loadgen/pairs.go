package loadgen

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Pairs lets each client lock and unlock its own lock in a loop. The measurement begins after the
// warm-up, and lasts for length. The result has the time of each pair that ended during the measurement.
func Pairs(ctx context.Context, clients []Locker, warmUp, length time.Duration) (Samples, error) {
	w := newWindow(warmUp, length)
	return w.collect(ctx, len(clients), func(ctx context.Context, i, maxPairs int) (Samples, error) {
		defer interruptWith(ctx, clients[i])()
		return w.pairs(ctx, clients[i], maxPairs)
	})
}

// Pipelined is like Pairs, but each connection has up to depth pairs in flight.
func Pipelined(ctx context.Context, conns []*Conn, depth int, warmUp, length time.Duration) (Samples, error) {
	w := newWindow(warmUp, length)
	return w.collect(ctx, len(conns), func(ctx context.Context, i, maxPairs int) (Samples, error) {
		defer context.AfterFunc(ctx, conns[i].interrupt)()
		return w.pipelined(conns[i], i, depth, maxPairs)
	})
}

// ErrNoPair says that a measurement was too short for a single pair.
var ErrNoPair = errors.New("no client could lock and unlock")

// window is the time after the warm-up. Only the pairs that end in it are measured.
type window struct{ begin, end time.Time }

func newWindow(warmUp, length time.Duration) window {
	begin := time.Now().Add(warmUp)
	return window{begin, begin.Add(length)}
}

// collect runs all clients at once, and joins their samples.
func (w window) collect(ctx context.Context, clients int, run func(ctx context.Context, i, maxPairs int) (Samples, error)) (Samples, error) {
	parts := make([]Samples, clients)
	maxPairs, length := MaxSamples/clients, w.end.Sub(w.begin)
	err := Each(ctx, clients, clients, func(ctx context.Context, i int) (err error) {
		parts[i], err = run(ctx, i, maxPairs)
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, part := range parts {
		if len(part) >= maxPairs {
			// The client stopped before the time was over, so the rate would be too low.
			return nil, fmt.Errorf("a client reached its limit of %d pairs before the end of the measurement; choose a --for shorter than %v", maxPairs, length)
		}
	}
	all := slices.Concat(parts...)
	if len(all) == 0 {
		return nil, fmt.Errorf("%w within %v; try a longer --for", ErrNoPair, length)
	}
	return all, nil
}

// count appends the duration of a pair, if the pair ended within the window.
func (w window) count(s Samples, began, ended time.Time) Samples {
	if ended.Before(w.begin) || ended.After(w.end) {
		return s
	}
	return append(s, ended.Sub(began))
}

// pairs locks and unlocks until the window ends, or until it has recorded maxPairs samples.
func (w window) pairs(ctx context.Context, l Locker, maxPairs int) (s Samples, err error) {
	for now := time.Now(); now.Before(w.end) && len(s) < maxPairs; {
		began := now
		if err := l.Lock(ctx); err != nil {
			return nil, fmt.Errorf("lock: %w", err)
		}
		if err := l.Unlock(ctx); err != nil {
			return nil, fmt.Errorf("unlock: %w", err)
		}
		now = time.Now()
		s = w.count(s, began, now)
	}
	return s, nil
}

// pipelined does the same as [window.pairs], but on one connection and without waiting for each
// answer. Up to depth pairs are in flight at a time, each for a different lock. The requests and
// answers are small enough to fit into the socket buffers, so writing does not block.
func (w window) pipelined(c *Conn, client, depth, maxPairs int) (s Samples, err error) {
	owners := make([]*Owner, depth)
	began := make([]time.Time, depth)
	for i := range owners {
		name := fmt.Sprintf("bench-%d-%d", client, i)
		owners[i] = NewOwner(name, name)
	}
	for sent, answered := 0, 0; ; {
		now := time.Now()
		for ; sent-answered < depth && now.Before(w.end) && len(s) < maxPairs; sent++ {
			i := sent % depth
			began[i] = now
			c.put(&owners[i].Take)
			c.put(&owners[i].Release)
		}
		if sent == answered {
			return s, nil
		}
		if len(c.out) > 0 {
			if err := c.send(); err != nil {
				return nil, err
			}
		}
		// Before writing more requests, handle all answers that are in the read buffer.
		for more := true; more; more = sent > answered && c.in.Buffered() > 0 {
			i := answered % depth
			if err := c.Answer(&owners[i].Take); err != nil {
				return nil, fmt.Errorf("lock: %w", err)
			}
			if err := c.Answer(&owners[i].Release); err != nil {
				return nil, fmt.Errorf("unlock: %w", err)
			}
			s = w.count(s, began[i], time.Now())
			answered++
		}
	}
}

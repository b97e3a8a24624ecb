package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockerd/lockerd/internal/test/loadgen"
)

const (
	firstWarmUp   = 2 * time.Second        // one step of the warm-up before the first round
	longestWarmUp = 90 * time.Second       // bounds all these steps
	warmUp        = 200 * time.Millisecond // clients work this long before each turn
	timeout       = 30 * time.Second       // a measurement fails if it takes this much longer than planned
)

// warmPairs is the number of pairs after which the JIT compiler of a language has done its work.
var warmPairs = map[string]int{"Java": 50_000, "Node": 3_000}

// A pair takes a lock, calls work, and releases the lock.
type pair func(ctx context.Context, work func()) error

// A connector makes the client number i for a lock.
type connector func(ctx context.Context, i int, lock string) (pair, error)

type locker = loadgen.Locker

// withLockers is the connector of a library that has Lock and Unlock.
func withLockers(connect func(ctx context.Context, i int, lock string) (locker, error)) connector {
	return func(ctx context.Context, i int, lock string) (pair, error) {
		l, err := connect(ctx, i, lock)
		return func(ctx context.Context, work func()) error {
			err := l.Lock(ctx)
			if err != nil {
				return err
			}
			work()
			return l.Unlock(ctx)
		}, err
	}
}

// system is one contestant: a product together with one of its kinds of client, such as "etcd Mutex".
type system struct {
	name     string
	ours     bool   // true for lockerd, false for the baseline and the other products
	queues   bool   // a client can wait for a lock
	language string // of its server, if that is a key of warmPairs
	connect  connector

	own    []pair // each uses its own lock
	shared []pair // all use sharedLock
}

const sharedLock = "shared"

// connectAll makes all clients of the system.
func (s *system) connectAll(ctx context.Context, clients, waiters int) error {
	all := make([]pair, clients+waiters)
	s.own, s.shared = all[:clients], all[clients:]
	var g errgroup.Group
	for i := range all {
		g.Go(func() (err error) {
			lock := sharedLock
			if i < clients {
				lock = fmt.Sprint("own-", i)
			}
			all[i], err = s.connect(ctx, i, lock)
			return err
		})
	}
	return g.Wait()
}

// warm calls work until the code of a language is compiled. work returns how many pairs it has done. length is that of
// the later turns: if it is less than a second, they give only rough figures, and get only a short warm-up.
func warm(name, language string, length time.Duration, work func(time.Duration) (int, error)) error {
	if length < time.Second {
		_, err := work(2 * length)
		return err
	}
	fmt.Fprintln(os.Stderr, "warming up", name)
	done := 0
	for range longestWarmUp / firstWarmUp {
		n, err := work(firstWarmUp)
		done += n
		if err != nil || done >= warmPairs[language] {
			return err
		}
	}
	fmt.Fprintf(os.Stderr, "versus: the warm-up of %s has ended after %d of %d locks, so its figures may be too low\n", name, done, warmPairs[language])
	return nil
}

// warm does both kinds of work, because a queue needs other code.
func (s *system) warm(ctx context.Context, length time.Duration) error {
	return warm(s.name, s.language, length, func(length time.Duration) (int, error) {
		times, err := pairs(ctx, s.own, length)
		if err == nil && s.queues {
			_, err = handoffs(ctx, s.shared, length/4)
		}
		return len(times), err
	})
}

// turn is the result of one measurement of one system. The constants rate, p50 and p99 index it.
type turn [3]float64

const (
	rate = iota // pairs, or handoffs, per second
	p50         // median time of a pair or a handoff, in milliseconds
	p99
)

func newTurn(times loadgen.Samples, length time.Duration) (turn, error) {
	if len(times) == 0 {
		return turn{}, fmt.Errorf("no client got its lock within %v; try a longer --for", length)
	}
	s := times.Spread()
	return turn{float64(s.Count) / length.Seconds(), s.P50.Float(), s.P99.Float()}, nil
}

// A window is the time of a measurement, which begins after warmUp.
type window struct{ begin, end time.Time }

func newWindow(length time.Duration) window {
	begin := time.Now().Add(warmUp)
	return window{begin, begin.Add(length)}
}

func (w window) has(t time.Time) bool { return !t.Before(w.begin) && t.Before(w.end) }

// repeat lets each of n clients call step again and again, until the window ends.
func (w window) repeat(ctx context.Context, n int, step func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithDeadline(ctx, w.end.Add(timeout))
	defer cancel()
	return loadgen.Each(ctx, n, n, func(ctx context.Context, i int) (err error) {
		for err == nil && time.Now().Before(w.end) {
			err = errors.Join(step(ctx, i), ctx.Err())
		}
		return err
	})
}

// pairs lets each client take and release its own lock in a loop. It returns the time of each pair.
func pairs(ctx context.Context, clients []pair, length time.Duration) (loadgen.Samples, error) {
	w, parts := newWindow(length), make([]loadgen.Samples, len(clients))
	err := w.repeat(ctx, len(clients), func(ctx context.Context, i int) error {
		began := time.Now()
		err := clients[i](ctx, func() {})
		if now := time.Now(); w.has(now) {
			parts[i] = append(parts[i], now.Sub(began))
		}
		return err
	})
	return slices.Concat(parts...), err
}

// handoffs lets the clients of one lock queue again after each release, so the queue stays full. It returns the
// time from each grant to the next one.
func handoffs(ctx context.Context, clients []pair, length time.Duration) (times loadgen.Samples, _ error) {
	var mu sync.Mutex
	w, last := newWindow(length), time.Now()
	work := func() {
		mu.Lock()
		defer mu.Unlock()
		now := time.Now()
		if w.has(now) {
			times = append(times, now.Sub(last))
		}
		last = now
	}
	err := w.repeat(ctx, len(clients), func(ctx context.Context, i int) error { return clients[i](ctx, work) })
	return times, err
}

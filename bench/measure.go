package main

import (
	"context"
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
			_, _, err = handoffs(ctx, s.shared, length/4)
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

// repeat lets each of n clients call step again and again, until it reports that the measurement is over.
func repeat(ctx context.Context, n int, length time.Duration, step func(ctx context.Context, i int) (over bool, err error)) error {
	ctx, cancel := context.WithTimeout(ctx, length+timeout)
	defer cancel()
	return loadgen.Each(ctx, n, n, func(ctx context.Context, i int) error {
		for ctx.Err() == nil {
			over, err := step(ctx, i)
			if over || err != nil {
				return err
			}
		}
		return context.Cause(ctx)
	})
}

// pairs lets each client take and release its own lock in a loop. It returns the time of each pair after the warm-up.
func pairs(ctx context.Context, clients []pair, length time.Duration) (loadgen.Samples, error) {
	begin, parts := time.Now().Add(warmUp), make([]loadgen.Samples, len(clients))
	err := repeat(ctx, len(clients), length, func(ctx context.Context, i int) (bool, error) {
		asked := time.Now()
		err := clients[i](ctx, func() {})
		at := time.Since(begin)
		if at >= 0 && at < length {
			parts[i] = append(parts[i], time.Since(asked))
		}
		return at >= length, err
	})
	return slices.Concat(parts...), err
}

// handoffs lets the clients of one lock queue again after each release, so the queue stays full. It returns the
// time from each grant to the next one, and their sum. The warm-up has a grant for each client.
func handoffs(ctx context.Context, clients []pair, length time.Duration) (times loadgen.Samples, sum time.Duration, _ error) {
	var (
		mu     sync.Mutex
		grants int
		last   time.Time
	)
	begin := time.Now().Add(warmUp)
	err := repeat(ctx, len(clients), length, func(ctx context.Context, i int) (over bool, _ error) {
		err := clients[i](ctx, func() {
			mu.Lock()
			defer mu.Unlock()
			now := time.Now()
			if grants >= len(clients) && last.After(begin) && sum < length {
				times, sum = append(times, now.Sub(last)), sum+now.Sub(last)
			}
			grants, last, over = grants+1, now, sum >= length
		})
		return over, err
	})
	return times, sum, err
}

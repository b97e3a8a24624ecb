package main

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	firstWarmUp = 2 * time.Second        // runs once per system, so that ZooKeeper's JIT compiler can warm up
	warmUp      = 200 * time.Millisecond // clients work this long before they are measured
	timeout     = 30 * time.Second       // a measurement fails if it takes this much longer than planned
)

type locker = loadgen.Locker

// system is one contestant: a product together with one of its kinds of client, such as "etcd Mutex".
type system struct {
	name    string
	ours    bool // true for lockerd, false for the baseline and the other products
	keys    bool // lockerd with keys; the report also compares it with lockerd without keys
	connect func(ctx context.Context, i int, lock string) (locker, error)
	waiting func(ctx context.Context) (int, error) // counts the waiting clients; nil if the system has no queue

	own    []locker // clients for pairs: each uses its own lock
	shared []locker // clients for handoffs: all use sharedLock
}

const sharedLock = "shared"

// connectAll makes all clients of the system.
func (s *system) connectAll(ctx context.Context, clients, waiters int) error {
	all := make([]locker, clients+waiters+1)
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

// turn is the result of one measurement of one system. The constants rate, p50 and p99 index it.
type turn [3]float64

const (
	rate = iota // pairs of Lock and Unlock, or handoffs, per second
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

// pairs lets each client lock and unlock its own lock in a loop.
func (s *system) pairs(ctx context.Context, clients int, length time.Duration) (turn, error) {
	ctx, cancel := context.WithTimeout(ctx, length+timeout)
	defer cancel()
	times, err := loadgen.Pairs(ctx, s.own[:clients], warmUp, length)
	if err != nil {
		return turn{}, err
	}
	return newTurn(times, length)
}

// handoffs passes one lock through a queue of clients, once.
func (s *system) handoffs(ctx context.Context) (turn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	q := loadgen.Queue{Holder: s.shared[0], Waiters: s.shared[1:], Full: s.awaitQueue}
	if err := q.Holder.Lock(ctx); err != nil {
		return turn{}, fmt.Errorf("lock: %w", err)
	}
	h, err := q.Pass(ctx, timeout)
	if err != nil {
		return turn{}, err
	}
	return newTurn(h.Times, h.Length)
}

// awaitQueue returns when all clients of sharedLock but its holder wait.
func (s *system) awaitQueue(ctx context.Context) error {
	err := farm.Await(ctx, "the queue", func() error {
		n, err := s.waiting(ctx)
		if waiters := len(s.shared) - 1; err == nil && n < waiters {
			err = fmt.Errorf("%d of %d clients wait", n, waiters)
		}
		return err
	})
	if err != nil {
		return err
	}
	// A client of etcd joins the queue first, and only then begins to watch the queue. Give
	// the clients time for that second step.
	time.Sleep(warmUp)
	return nil
}

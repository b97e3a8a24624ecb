package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockerd/lockerd/systest/farm"
)

const (
	firstWarmUp = 2 * time.Second        // runs once per system, so that ZooKeeper's JIT compiler can warm up
	warmUp      = 200 * time.Millisecond // clients work this long before they are measured
	timeout     = 30 * time.Second       // a measurement fails if it takes this much longer than planned
)

// locker is a client with one lock.
type locker interface {
	Lock(context.Context) error
	Unlock(context.Context) error
}

// system is one contestant: a product together with one of its kinds of client, such as "etcd Mutex".
type system struct {
	name    string
	ours    bool // true for lockerd, false for the products that it is compared with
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

func newTurn(times []time.Duration, length time.Duration) (turn, error) {
	if len(times) == 0 {
		return turn{}, fmt.Errorf("no client got its lock within %v; try a longer --for", length)
	}
	slices.Sort(times)
	ms := func(percent int) float64 { return times[(len(times)-1)*percent/100].Seconds() * 1000 }
	return turn{float64(len(times)) / length.Seconds(), ms(50), ms(99)}, nil
}

// pairs lets each client lock and unlock its own lock in a loop. The measurement begins after the
// warm-up, and lasts for length. A pair of Lock and Unlock counts if it ends within that time.
func (s *system) pairs(ctx context.Context, clients int, length time.Duration) (turn, error) {
	ctx, cancel := context.WithTimeout(ctx, length+timeout)
	defer cancel()
	begin := time.Now().Add(warmUp)
	end := begin.Add(length)
	times := make([][]time.Duration, clients)
	g, ctx := errgroup.WithContext(ctx)
	for i, c := range s.own[:clients] {
		g.Go(func() error {
			for {
				asked := time.Now()
				if err := c.Lock(ctx); err != nil {
					return fmt.Errorf("lock: %w", err)
				}
				if err := c.Unlock(ctx); err != nil {
					return fmt.Errorf("unlock: %w", err)
				}
				now := time.Now()
				if now.After(end) {
					return nil
				}
				if now.After(begin) {
					times[i] = append(times[i], now.Sub(asked))
				}
			}
		})
	}
	if err := g.Wait(); err != nil {
		return turn{}, err
	}
	return newTurn(slices.Concat(times...), length)
}

// handoffs passes one lock through a queue of clients. Each client releases the lock as soon as it
// gets it. A handoff begins when a client calls Unlock, and ends when the next one's Lock returns.
func (s *system) handoffs(ctx context.Context) (turn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	holder, waiters := s.shared[0], s.shared[1:]
	if err := holder.Lock(ctx); err != nil {
		return turn{}, fmt.Errorf("lock: %w", err)
	}
	var (
		mu              sync.Mutex
		began, released time.Time // when the first and the last holder called Unlock
		times           []time.Duration
	)
	g, ctx := errgroup.WithContext(ctx)
	for _, c := range waiters {
		g.Go(func() error {
			if err := c.Lock(ctx); err != nil {
				return fmt.Errorf("wait for the lock: %w", err)
			}
			mu.Lock()
			now := time.Now()
			times = append(times, now.Sub(released))
			released = now
			mu.Unlock()
			return c.Unlock(ctx)
		})
	}
	g.Go(func() error {
		err := farm.Await(ctx, "the queue", func() error {
			n, err := s.waiting(ctx)
			if err == nil && n < len(waiters) {
				err = fmt.Errorf("%d of %d clients wait", n, len(waiters))
			}
			return err
		})
		if err != nil {
			return err
		}
		// A client of etcd joins the queue first, and only then begins to watch the queue. Give
		// the clients time for that second step.
		time.Sleep(warmUp)
		mu.Lock()
		began = time.Now()
		released = began
		mu.Unlock()
		return holder.Unlock(ctx)
	})
	if err := g.Wait(); err != nil {
		return turn{}, err
	}
	return newTurn(times, released.Sub(began))
}

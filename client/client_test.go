package client_test

import (
	"context"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/lockertest"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func nothing(context.Context, *client.Hold) error { return nil }

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("%s: got the error %v, want %v", what, got, want)
	}
}

func tableOf(t *testing.T, s *lockertest.Server) client.Table {
	t.Helper()
	l, err := client.New(client.Options{Dial: s.Dial})
	wantError(t, "New", err, nil)
	table, err := l.Table(t.Context())
	wantError(t, "Table", err, nil)
	return table
}

func wantEmpty(t *testing.T, s *lockertest.Server, when string) {
	t.Helper()
	if table := tableOf(t, s); len(table.Holds)+len(table.Waiters) > 0 {
		t.Fatalf("%s, the table has %+v", when, table)
	}
}

func awaitWaiter(t *testing.T, s *lockertest.Server) {
	t.Helper()
	testwait.Until(t, "a waiter", func() bool { return len(tableOf(t, s).Waiters) > 0 })
}

func TestGoroutinesExcludeEachOther(t *testing.T) {
	s := lockertest.Start(t)
	s.Setenv(t)
	var inside atomic.Int32
	var fence atomic.Uint64
	work := func(_ context.Context, h *client.Hold) error {
		defer inside.Add(-1)
		if inside.Add(1) > 1 || fence.Swap(h.Fence()) >= h.Fence() {
			return errors.New("two goroutines have the lock")
		}
		time.Sleep(time.Millisecond)
		return nil
	}
	var all sync.WaitGroup
	for range 12 {
		all.Go(func() {
			for range 5 {
				if err := client.Do(t.Context(), "x", work); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	wantEmpty(t, s, "at the end")
}

func TestHoldLastsUntilItIsLost(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	ctx, cancel := context.WithCancel(t.Context())
	h, err := s.Client().Lock(ctx, "x")
	cancel()
	wantError(t, "Lock", err, nil)
	wantError(t, "the hold's context", h.Context().Err(), nil)
	if held := tableOf(t, s).Holds[0]; !held.Autounlock || int(held.PID) != os.Getpid() || held.Left != nil {
		t.Errorf("got %+v, want a hold of this process without a limit", held)
	}
	wantError(t, "Break", s.Break("x"), nil)
	<-h.Context().Done()
	wantError(t, "the cause", context.Cause(h.Context()), client.ErrLost)
	wantError(t, "Unlock", h.Unlock(), client.ErrLost)
}

func TestDoReleasesHoweverItsWorkEnds(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	c := s.Client()
	for want, work := range map[error]func(ctx context.Context, cancel func()) error{
		os.ErrExist:        func(context.Context, func()) error { return os.ErrExist },
		os.ErrInvalid:      func(context.Context, func()) error { panic(os.ErrInvalid) },
		client.ErrLost:     func(context.Context, func()) error { return s.Break("x") },
		client.ErrDeadlock: func(ctx context.Context, _ func()) error { return c.Do(ctx, "x", nothing) },
		client.ErrBusy: func(ctx context.Context, cancel func()) error { // cancelled work keeps the lock until it returns
			cancel()
			<-ctx.Done()
			return c.Do(t.Context(), "x", nothing, client.Try())
		},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		wantError(t, "Do", recovering(func() error {
			return c.Do(ctx, "x", func(ctx context.Context, _ *client.Hold) error { return work(ctx, cancel) })
		}), want)
		cancel()
		wantEmpty(t, s, "after "+want.Error())
	}
	nested := func(ctx context.Context, _ *client.Hold) error { return c.Do(ctx, "x", nothing, client.Shared()) }
	wantError(t, "two shared holds", c.Do(t.Context(), "x", nested, client.Shared()), nil)
	for i, wrong := range []client.Option{client.Slots(0), client.Lease(0), client.Lease(30), client.Once(0)} {
		if c.Do(t.Context(), "x", nothing, wrong) == nil {
			t.Errorf("the wrong option %d is accepted", i)
		}
	}
}

func recovering(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = p.(error)
		}
	}()
	return f()
}

func TestCloseEndsWaitsAndHolds(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	c := s.Client()
	h, err := c.Lock(t.Context(), "x")
	wantError(t, "Lock", err, nil)

	l, err := client.New(client.Options{Dial: s.Dial, Locks: []string{"x"}})
	wantError(t, "New", err, nil)
	done := make(chan error)
	go func() { done <- l.Lock(t.Context()) }()
	awaitWaiter(t, s)
	wantError(t, "Locker.Close", l.Close(), nil)
	wantError(t, "its waiting Lock", <-done, client.ErrClosed)

	for range 2 { // one works, and one waits
		go func() {
			done <- c.Do(t.Context(), "y", func(ctx context.Context, _ *client.Hold) error {
				<-ctx.Done()
				return context.Cause(ctx)
			})
		}()
	}
	awaitWaiter(t, s)
	wantError(t, "Close", c.Close(), nil)
	wantEmpty(t, s, "after Close")
	for _, err := range []error{<-done, <-done, context.Cause(h.Context()), c.Do(t.Context(), "z", nothing)} {
		wantError(t, "after Close", err, client.ErrClosed)
	}
}

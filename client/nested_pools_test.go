package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/lockertest"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

// bounded returns a context that turns a hang into an error.
func bounded(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeoutCause(t.Context(), 30*time.Second, errors.New("the call hangs"))
	t.Cleanup(cancel)
	return ctx
}

func ofTwo(take uint32) []client.Option { return []client.Option{client.Slots(2), client.Take(take)} }

// inside calls work under a hold.
func inside(ctx context.Context, c *client.Client, name string, options []client.Option, work func(context.Context) error) error {
	return c.Do(ctx, name, func(ctx context.Context, _ *client.Hold) error { return work(ctx) }, options...)
}

func wantAdvice(t *testing.T, err error, reentrant bool) {
	t.Helper()
	wantError(t, "the nested call", err, client.ErrDeadlock)
	if strings.Contains(err.Error(), "Reentrant") != reentrant || !strings.Contains(err.Error(), "in one call") {
		t.Errorf("got %q; Reentrant would help: %v", err, reentrant)
	}
}

func TestWaitForOwnSlotsIsADeadlock(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	c := s.Client()
	from := func(take uint32) []client.Option {
		return []client.Option{client.TakeFrom("p", client.Amount{Take: take, Slots: 2})}
	}
	do := func(name string, options ...client.Option) func(context.Context) error {
		return func(ctx context.Context) error { return c.Do(ctx, name, nothing, options...) }
	}
	within := func(name string, options []client.Option, work func(context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error { return inside(ctx, c, name, options, work) }
	}
	reserve := func(ctx context.Context) error {
		return c.Reserve(ctx, "p", 0, func(client.Reservation) error { return nil })
	}
	for _, test := range []struct {
		name string
		call func(context.Context) error
	}{
		{"no slot is left", within("p", ofTwo(2), do("p", client.Slots(2)))},
		{"too few are left", within("p", ofTwo(1), do("p", ofTwo(2)...))},
		{"two holds fill the pool", within("p", ofTwo(1), within("p", ofTwo(1), do("p", ofTwo(1)...)))},
		{"another lock is between", within("p", ofTwo(2), within("q", nil, do("p", ofTwo(1)...)))},
		{"amounts", within("q", from(2), do("r", from(1)...))},
		{"two of two names", within("p", nil, do("p", client.Or("q"), client.Take(2)))},
		{"a reservation", within("p", nil, reserve)},
	} {
		t.Run(test.name, func(t *testing.T) {
			wantAdvice(t, test.call(bounded(t)), false)
			wantEmpty(t, s, "after the deadlock")
		})
	}
}

func TestWaitForSlotsOfOthersIsNoDeadlock(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"nested", "independent", "released"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := lockertest.Start(t)
			c, ctx := s.Client(), bounded(t)
			first := lockNames(t, ctx, c, []string{"p"}, "p", ofTwo(1)...)
			second := lockNames(t, first.Context(), c, []string{"p"}, "p", ofTwo(1)...)
			switch name {
			case "nested": // the second hold is a sibling of the call
				ctx = first.Context()
			case "released":
				wantError(t, "Unlock", second.Unlock(), nil)
				ctx = context.WithoutCancel(second.Context())
				second = lockNames(t, t.Context(), c, []string{"p"}, "p", ofTwo(1)...)
			}
			done := make(chan error, 1)
			go func() { done <- c.Do(ctx, "p", nothing, ofTwo(1)...) }()
			awaitWaiter(t, s)
			wantError(t, "Unlock", second.Unlock(), nil)
			wantError(t, "the waiter", <-done, nil)
		})
	}
}

func TestOneOfTwoProgramsInACycleFails(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	other, err := client.NewClient(client.Config{Dial: s.Dial})
	wantError(t, "NewClient", err, nil)
	defer other.Close()
	done := make(chan error, 1)
	err = inside(bounded(t), s.Client(), "p", ofTwo(2), func(ctx context.Context) error {
		q := lockNames(t, t.Context(), other, []string{"q"}, "q", ofTwo(2)...)
		go func() { done <- other.Do(q.Context(), "p", nothing, ofTwo(1)...) }()
		awaitWaiter(t, s)
		return s.Client().Do(ctx, "q", nothing, ofTwo(1)...)
	})
	wantAdvice(t, err, false)
	wantError(t, "the other program", <-done, nil)
}

// A job like lockersh closes the cycle, and waits on after its warning.
func TestWhyShowsACycleThroughAHold(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	c, ctx := s.Client(), bounded(t)
	job, err := locker.Acquire(ctx, locker.Options{Dial: s.Dial, User: "job", Locks: []string{"q"}, Slots: 2, Take: 2})
	wantError(t, "Acquire", err, nil)
	inner, err := locker.New(locker.Options{
		Dial: s.Dial, User: "inner", Locks: []string{"p"}, Slots: 2, Inside: []transport.Outer{{Fence: job.Fence(), ID: job.Grant().ID}},
	})
	wantError(t, "New", err, nil)
	defer inner.Close()
	done := make(chan error, 2)
	go func() {
		done <- inside(ctx, c, "p", ofTwo(2), func(ctx context.Context) error { return c.Do(ctx, "q", nothing, ofTwo(1)...) })
	}()
	awaitWaiter(t, s)
	go func() { done <- inner.Lock(ctx) }()
	testwait.Until(t, "a known deadlock", func() bool {
		why, err := job.Why(ctx, "p")
		return err == nil && why.Deadlock != nil
	})
	wantError(t, "the job's release", job.Close(), nil)
	wantError(t, "the waiters", errors.Join(<-done, <-done), nil)
}

func TestDeepNestingNamesTheInnermostHolds(t *testing.T) {
	t.Parallel()
	c, ctx := lockertest.Start(t).Client(), bounded(t)
	var nest func(ctx context.Context, depth int) error
	nest = func(ctx context.Context, depth int) error {
		if depth <= transport.MaxInside {
			return inside(ctx, c, fmt.Sprint("l", depth), nil, func(ctx context.Context) error { return nest(ctx, depth+1) })
		}
		wantError(t, "the outermost lock", c.Do(ctx, "l0", nothing), client.ErrDeadlock)
		return inside(ctx, c, "p", ofTwo(2), func(ctx context.Context) error { return c.Do(ctx, "p", nothing, ofTwo(1)...) })
	}
	wantAdvice(t, nest(ctx, 0), false)
}

func TestReentrantIsAdvisedOnlyIfItWorks(t *testing.T) {
	s := lockertest.Start(t)
	c := s.Client()
	for _, test := range []struct {
		name         string
		mode         string
		job          locker.Options
		outer, inner []client.Option
		works        bool
	}{
		{"exclusive", "exclusive", locker.Options{}, nil, nil, true},
		{"a slot of a whole lock", "exclusive", locker.Options{}, nil, ofTwo(1), false},
		{"a slot of a full pool", "slots2", locker.Options{Slots: 2, Take: 2}, ofTwo(2), ofTwo(1), false},
		{"the whole of a pool", "slots2", locker.Options{Slots: 2}, ofTwo(1), nil, false},
		{"exclusive inside shared", "shared", locker.Options{Shared: true}, []client.Option{client.Shared()}, nil, false},
		{"a further lock", "exclusive", locker.Options{}, nil, []client.Option{client.And("q")}, false},
	} {
		check := func(ctx context.Context, t *testing.T) {
			wantAdvice(t, c.Do(ctx, "p", nothing, test.inner...), test.works)
			err := c.Do(ctx, "p", nothing, append(test.inner, client.Reentrant())...)
			if (err == nil) != test.works {
				t.Errorf("with Reentrant: %v", err)
			}
		}
		t.Run(test.name+"/Do", func(t *testing.T) {
			wantError(t, "Do", inside(bounded(t), c, "p", test.outer, func(ctx context.Context) error { check(ctx, t); return nil }), nil)
		})
		t.Run(test.name+"/lockersh", func(t *testing.T) {
			o, ctx := test.job, bounded(t)
			o.Dial, o.User, o.Locks = s.Dial, "job", []string{"p"}
			job, err := locker.Acquire(ctx, o)
			wantError(t, "Acquire", err, nil)
			defer job.Close()
			t.Setenv("LOCKER_HOLDS", fmt.Sprintf("%d:%x/1/%s/job", job.Fence(), job.Grant().ID, test.mode))
			check(ctx, t)
		})
	}
}

package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/lockertest"
)

func lockNames(t *testing.T, ctx context.Context, c *client.Client, want []string, name string, options ...client.Option) *client.Hold {
	t.Helper()
	h, err := c.Lock(ctx, name, options...)
	wantError(t, "Lock", err, nil)
	if !slices.Equal(h.Names(), want) || h.Name() != want[0] {
		t.Fatalf("got %s of the locks %q, want %q", h.Name(), h.Names(), want)
	}
	return h
}

func TestSeveralNamesAndNesting(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	c := s.Client()
	both := lockNames(t, t.Context(), c, []string{"a", "b"}, "a", client.And("b", "a"))
	ctx := both.Context()
	lockNames(t, ctx, c, []string{"c"}, "a", client.Or("b", "c"))
	wantError(t, "one of all is held", c.Do(ctx, "d", nothing, client.And("b")), client.ErrDeadlock)
	wantError(t, "each choice is held", c.Do(ctx, "a", nothing, client.Or("b")), client.ErrDeadlock)
	wantError(t, "a part is held", c.Do(ctx, "a", nothing, client.And("d"), client.Reentrant()), client.ErrDeadlock)
	wantError(t, "Reentrant", c.Do(ctx, "b", nothing, client.Reentrant()), nil)
	wantError(t, "after Reentrant", c.Do(t.Context(), "b", nothing, client.Try()), client.ErrBusy)

	inner := lockNames(t, ctx, c, []string{"b"}, "d", client.Or("b"), client.Reentrant())
	wantError(t, "Break", s.Break("a"), nil)
	<-inner.Context().Done()
	wantError(t, "the inner hold", inner.Unlock(), client.ErrLost)

	for i, options := range [][]client.Option{
		{client.And("y"), client.Or("z")},
		{client.Or("y"), client.TakeFrom("z", client.Amount{Slots: 2})},
		{client.Reentrant(), client.Slots(2)},
		{client.Priority(1 << 30)},
		{client.HoldLimit(0)},
	} {
		err := c.Do(t.Context(), "x", nothing, options...)
		if err == nil {
			t.Errorf("the wrong options %d were accepted", i)
		}
	}
}

func TestPriorityAndHoldLimit(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	first := lockNames(t, t.Context(), s.Client(), []string{"a"}, "a")
	done := make(chan error)
	go func() {
		overrun := func(ctx context.Context, _ *client.Hold) error { <-ctx.Done(); return nil }
		done <- s.Client().Do(t.Context(), "a", overrun, client.Priority(7), client.HoldLimit(300*time.Millisecond))
	}()
	awaitWaiter(t, s)
	if w := tableOf(t, s).Waiters[0]; w.Priority != 7 {
		t.Errorf("the waiter lacks its priority: %+v", w)
	}
	wantError(t, "Unlock", first.Unlock(), nil)
	wantError(t, "Do", <-done, client.ErrLost)
}

func TestBelowLockersh(t *testing.T) {
	s := lockertest.Start(t)
	c := s.Client()
	ctx, cancel := context.WithTimeoutCause(t.Context(), time.Minute, errors.New("the call hangs"))
	defer cancel()
	wantError(t, "the latest format", c.Do(ctx, "a", nothing, client.Priority(1)), nil)
	for _, mode := range []string{"exclusive", "mixed", "shared"} {
		job, err := client.Acquire(ctx, client.Options{Dial: s.Dial, User: "job", Locks: []string{"a"}, Shared: mode == "shared"})
		wantError(t, "Acquire", err, nil)
		fence := job.Fence()
		t.Setenv("LOCKER_HOLDS", fmt.Sprintf("%d:%x/1/%s/job", fence, job.Grant().ID, mode))
		wantError(t, "the same lock", c.Do(ctx, "a", nothing), client.ErrDeadlock)
		wantError(t, "another lock", c.Do(ctx, "b", nothing), nil)
		if mode == "shared" {
			wantError(t, "exclusive inside shared", c.Do(ctx, "a", nothing, client.Reentrant()), client.ErrDeadlock)
		}
		for _, borrows := range []bool{true, false} {
			h := lockNames(t, ctx, c, []string{"a"}, "a", client.Reentrant(), client.Shared())
			if (h.Fence() == fence) != borrows {
				t.Errorf("%s: got the fence %d; the job has %d, and runs: %v", mode, h.Fence(), fence, borrows)
			}
			wantError(t, "Unlock", h.Unlock(), nil)
			wantError(t, "the job's release", job.Close(), nil)
		}
	}
}

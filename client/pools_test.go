package client_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/lockertest"
)

func TestReservationOutlastsItsHolds(t *testing.T) {
	c, ctx := lockertest.Start(t).Client(), t.Context()
	failure := errors.New("disk full")
	if err := c.Reserve(ctx, "gpu", 0, func(client.Reservation) error { return failure }); !errors.Is(err, failure) {
		t.Fatal(err)
	}
	var ticket string
	keep := func(r client.Reservation) error { ticket = r.Ticket; return nil }
	if err := c.Reserve(ctx, "gpu", 0, keep, client.Try(), client.Slots(3), client.Take(2), client.Reason("two\nlines")); err != nil {
		t.Fatal(err)
	}
	h, err := c.Lock(ctx, "gpu", client.Ticket(ticket))
	if err != nil || !slices.Equal(h.Slots(), []uint32{0, 1}) {
		t.Fatalf("got %v, %v; want the slots of the reservation", h, err)
	}
	try := func(o client.Option) error { _, err := c.Lock(ctx, "gpu", o); return err }
	for i, step := range [][2]error{
		{c.Unreserve(ctx, "other", ticket), client.ErrStale},
		{c.Unreserve(ctx, "gpu", ticket), nil},
		{try(client.Ticket(ticket)), client.ErrStale},
		{try(client.Try()), client.ErrBusy},
		{h.Unlock(), nil},
		{try(client.Try()), nil},
	} {
		if !errors.Is(step[0], step[1]) {
			t.Errorf("step %d: got %v, want %v", i, step[0], step[1])
		}
	}
}

func TestReplacedWorkKeepsTheLockUntilItReturns(t *testing.T) {
	c, replace := lockertest.Start(t).Client(), client.Replace(time.Hour)
	results := make(chan error, 2)
	deploy := func() {
		results <- c.Do(t.Context(), "deploy", func(context.Context, *client.Hold) error { return nil }, replace)
	}
	err := c.Do(t.Context(), "deploy", func(ctx context.Context, _ *client.Hold) error {
		go deploy()
		<-ctx.Done()
		go deploy()
		if err := <-results; !errors.Is(err, client.ErrReplaced) {
			t.Errorf("while the first work runs, the second got %v", err)
		}
		return nil
	}, replace)
	if last := <-results; !errors.Is(err, client.ErrLost) || last != nil {
		t.Errorf("the first got %v, and the last %v", err, last)
	}
}

func TestReservationOfAmountsGetsANewEnd(t *testing.T) {
	c, ctx := lockertest.Start(t).Client(), t.Context()
	gpus, licence := client.TakeFrom("gpu", client.Amount{Take: 2, Slots: 4}), client.TakeFrom("licence", client.Amount{Slots: 2})
	var r client.Reservation
	err := c.Reserve(ctx, "dir", 0, func(got client.Reservation) error { r = got; return nil }, gpus, licence)
	if err != nil || !slices.Equal(r.SlotsOf("licence"), []uint32{0}) {
		t.Fatalf("got %+v, %v", r, err)
	}
	h, err := c.Lock(ctx, "gpu", gpus)
	if err != nil || !slices.Equal(h.SlotsOf("gpu"), []uint32{2, 3}) {
		t.Fatalf("got %v, %v; want the other two slots", h, err)
	}
	err = c.Extend(ctx, r.Ticket, time.Millisecond)
	if err == nil {
		_, err = c.Lock(ctx, "dir")
	}
	if err != nil {
		t.Fatal(err)
	}
	err = c.Extend(ctx, r.Ticket, time.Hour)
	if !errors.Is(err, client.ErrStale) {
		t.Errorf("got %v after the end", err)
	}
}

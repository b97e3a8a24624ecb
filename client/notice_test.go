package client_test

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/lockertest"
	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

func TestNextHolderWaitsForAProgramThatWasTold(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	c := s.Client()
	parent, err := client.Acquire(t.Context(), client.Options{Locks: []string{"guest"}, Dial: s.Dial, Guests: true, Notice: time.Minute})
	wantError(t, "Acquire", err, nil)
	breaker, err := client.New(client.Options{Locks: []string{"broken"}, Dial: s.Dial})
	wantError(t, "New", err, nil)
	for name, k := range map[string]struct {
		option client.Option
		event  func() error
	}{
		"broken": {event: func() error { _, err := breaker.BreakLock(t.Context()); return err }},
		"limit":  {client.HoldLimit(50 * time.Millisecond), func() error { return nil }},
		"guest":  {client.Ticket(parent.Ticket()), parent.Close},
	} {
		done := make(chan error, 1)
		err := c.Do(t.Context(), name, func(ctx context.Context, _ *client.Hold) error {
			go func() { done <- k.event() }()
			<-ctx.Done()
			wait, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer cancel()
			wantError(t, name+": during the notice", c.Do(wait, name, nothing), context.DeadlineExceeded)
			return nil
		}, k.option)
		wantError(t, name+": Do", err, client.ErrLost)
		wantError(t, name+": the event", <-done, nil)
		wantError(t, name+": after the release", c.Do(t.Context(), name, nothing), nil)
	}
}

func TestProgramThatWorksOnLosesTheLockAfterItsNotice(t *testing.T) {
	t.Parallel()
	c := lockertest.Start(t).Client()
	for _, notice := range []time.Duration{0, 50 * time.Millisecond} {
		h, err := c.Lock(t.Context(), "x", client.HoldLimit(50*time.Millisecond), client.Notice(notice))
		wantError(t, "Lock", err, nil)
		wait, cancel := context.WithTimeout(t.Context(), 10*time.Second) // half of the default notice
		wantError(t, "the next holder", c.Do(wait, "x", nothing), nil)
		cancel()
		wantError(t, "Unlock", h.Unlock(), client.ErrLost)
	}
}

// The release frees the lock, so it must wait for the user's word that the work has stopped.
func TestNamedHoldReportsItsLapsedLeaseAtTheUsersUnlock(t *testing.T) {
	t.Parallel()
	server := fakeserver.Start(t, 2, nil)
	server.SetIntercept(func(q transport.Request, _ io.Writer) bool { return q.Verb == transport.VerbRenew })
	releases := func() []transport.Request { return server.Requests(transport.VerbUnlock) }
	c, err := client.NewClient(client.Config{Hosts: []string{server.Addr()}})
	wantError(t, "NewClient", err, nil)
	h, err := c.Lock(t.Context(), "x", client.JobName("export"), client.Lease(2*time.Second))
	wantError(t, "Lock", err, nil)
	<-h.Context().Done()
	wantError(t, "Close", c.Close(), nil) // it waits until the client has given the hold up
	if early := releases(); len(early) != 0 {
		t.Fatalf("the loss has sent %+v, although the work may go on", early)
	}
	_ = h.Unlock()
	testwait.Until(t, "the release", func() bool { return len(releases()) > 0 })
	if got := releases()[0].Exit; got != (transport.Exit{Known: true, Status: 76}) {
		t.Errorf("the release has %+v, want the status of a lost lock", got)
	}
}

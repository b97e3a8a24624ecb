package locker_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/lockertest"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

func nothing(context.Context, *client.Hold) error { return nil }

func recovering(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = p.(error)
		}
	}()
	return f()
}

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("%s: got the error %v, want %v", what, got, want)
	}
}

func tableOf(t *testing.T, s *lockertest.Server) locker.Table {
	t.Helper()
	l, err := locker.New(locker.Options{Dial: s.Dial})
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

// The release frees the lock, so it must wait for the user's word that the work has stopped.
func TestNamedHoldReportsItsLapsedLeaseAtTheUsersUnlock(t *testing.T) {
	t.Parallel()
	addr, releases := locker.StartWithoutRenewals(t)
	c, err := client.NewClient(client.Config{Hosts: []string{addr}})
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
	if got := releases()[0].Exit; got != (transport.Exit{Known: true, Status: locker.StatusLost}) {
		t.Errorf("the release has %+v, want the status of a lost lock", got)
	}
}

package locker_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client/lockertest"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// No notice ends an awaited hold, so its program must learn that it still has to release it.
func TestFailedReleaseOfAnAwaitedHoldIsReported(t *testing.T) {
	t.Parallel()
	for _, o := range []locker.Options{{Replace: true, Awaited: true}, {Replace: true}, {PreemptAfter: time.Millisecond}, {Replace: true, Failover: time.Hour}} {
		s := lockertest.Start(t)
		awaited := o.Awaited || o.PreemptAfter > 0 || o.Failover > 0
		o.Locks, o.User, o.Dial, o.Notice = []string{"x"}, "old", s.Dial, time.Minute
		old, err := locker.Acquire(t.Context(), o)
		wantError(t, "Acquire", err, nil)
		waiting, giveUp := context.WithCancel(t.Context())
		go func() { <-old.Lost(); giveUp() }()
		o.User, o.Priority = "new", 1
		_, err = locker.Acquire(waiting, o)
		wantError(t, "the newer request", err, context.Canceled)
		wantError(t, "Close", s.Close(), nil)
		brief, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		err = old.Unlock(brief)
		cancel()
		if err == nil || errors.Is(err, locker.ErrLost) == awaited {
			t.Errorf("awaited: %v; Unlock returned %v", awaited, err)
		}
	}
}

// A shepherd knows a hold by its grant, and not by the options that let it outlast its notice.
func TestFailedReleaseOfAnAdoptedHoldIsReported(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"guest", "awaited"} {
		s := lockertest.Start(t)
		plain := locker.Options{Locks: []string{"x"}, User: "old", Dial: s.Dial, Notice: time.Minute}
		o := plain
		var end func(context.Context)
		if kind == "guest" {
			parent, err := locker.Acquire(t.Context(), locker.Options{Locks: o.Locks, Dial: s.Dial, Guests: true, Notice: time.Minute})
			wantError(t, "the parent", err, nil)
			o.Ticket, end = parent.Ticket(), func(ctx context.Context) { _ = parent.Unlock(ctx) }
		} else {
			o.Replace, o.Awaited = true, true
			newer := o
			newer.User, end = "new", func(ctx context.Context) { _, _ = locker.Acquire(ctx, newer) }
		}
		o.KeepOnClose = true
		first, err := locker.Acquire(t.Context(), o)
		wantError(t, kind+": Acquire", err, nil)
		grant := first.Grant()
		wantError(t, kind+": Close", first.Close(), nil)
		adopter, err := locker.Adopt(plain, grant)
		wantError(t, kind+": Adopt", err, nil)
		waiting, giveUp := context.WithCancel(t.Context())
		go func() { <-adopter.Lost(); giveUp() }()
		end(waiting)
		<-waiting.Done()
		wantError(t, kind+": the server's Close", s.Close(), nil)
		brief, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		err = adopter.Unlock(brief)
		cancel()
		if err == nil || errors.Is(err, locker.ErrLost) {
			t.Errorf("%s: Unlock returned %v, although the hold still keeps the lock", kind, err)
		}
	}
}

// An outage can delay the release of finished work until after its limit. That work must not run again.
func TestOnlySucceedCountsAfterANotice(t *testing.T) {
	t.Parallel()
	for _, isDone := range []bool{false, true} {
		s := lockertest.Start(t)
		o := locker.Options{Locks: []string{"x"}, Dial: s.Dial, Once: time.Hour, Retry: true, Notice: time.Minute, HoldLimit: time.Millisecond}
		first, err := locker.Acquire(t.Context(), o)
		wantError(t, "Acquire", err, nil)
		<-first.Lost()
		report, want := first.Finish, error(nil)
		if isDone {
			report, want = first.Succeed, locker.ErrSkipped
		}
		wantError(t, "the release", report(t.Context(), 0), locker.ErrLost)
		second, err := locker.Acquire(t.Context(), o)
		wantError(t, "the next run", err, want)
		if err == nil {
			_ = second.Close()
		}
	}
}

func TestFailedReleaseOfAPinnedPartIsReported(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	o := locker.Options{Locks: []string{"x"}, User: "outer", Dial: s.Dial, Slots: 2, Take: 2, Notice: time.Minute}
	outer, err := locker.Acquire(t.Context(), o)
	wantError(t, "the outer request", err, nil)
	o.User, o.Take, o.Failover = "inner", 1, time.Minute
	o.Divide, o.Inside = outer.Fence(), []transport.Outer{{Fence: outer.Fence(), ID: outer.Grant().ID}}
	o.Hooks.Pinned = func() bool { return true }
	inner, err := locker.Acquire(t.Context(), o)
	wantError(t, "the inner request", err, nil)
	wantError(t, "ConfirmPin", inner.ConfirmPin(t.Context()), nil)
	wantError(t, "the outer release", outer.Unlock(t.Context()), nil)
	<-inner.Lost()
	wantError(t, "Close", s.Close(), nil)
	brief, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	err = inner.Unlock(brief)
	if err == nil || errors.Is(err, locker.ErrLost) {
		t.Errorf("Unlock returned %v, although the part still keeps the slots", err)
	}
}

// The cause "unreserved" says only that the parent has ended, so the cluster needs the status to see a failure.
func TestGuestReportsItsFailureAfterANotice(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	for _, kind := range []string{"ticket", "part"} {
		o := locker.Options{Locks: []string{kind}, User: "outer", Dial: s.Dial, Slots: 2, Take: 2, Notice: time.Minute, Guests: kind == "ticket"}
		outer, err := locker.Acquire(t.Context(), o)
		wantError(t, "the outer request", err, nil)
		o.User, o.Take, o.Guests, o.Job.Name = "inner", 1, false, "export"
		o.Failover, o.Hooks.Pinned = time.Minute, func() bool { return true } // a part without a pin gets no notice
		if kind == "ticket" {
			o.Ticket = outer.Ticket()
		} else {
			o.Divide, o.Inside = outer.Fence(), []transport.Outer{{Fence: outer.Fence(), ID: outer.Grant().ID}}
		}
		var reported atomic.Bool
		o.Dial = func(ctx context.Context) (net.Conn, error) {
			c, err := s.Dial(ctx)
			return spyConn{c, "exit 3\n", &reported}, err
		}
		inner, err := locker.Acquire(t.Context(), o)
		wantError(t, "the inner request", err, nil)
		wantError(t, "ConfirmPin", inner.ConfirmPin(t.Context()), nil)
		wantError(t, "the outer release", outer.Unlock(t.Context()), nil)
		<-inner.Lost()
		wantError(t, "Finish", inner.Finish(t.Context(), 3), locker.ErrLost)
		if !reported.Load() {
			t.Errorf("%s: the release had no exit status", kind)
		}
	}
}

// A spyConn notes whether the client has sent a text.
type spyConn struct {
	net.Conn
	text string
	sent *atomic.Bool
}

func (c spyConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(c.text)) {
		c.sent.Store(true)
	}
	return c.Conn.Write(p)
}

package locker

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/clienthost"
	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

func TestFailoverLocksNothingAtAnOlderServer(t *testing.T) {
	for _, proto := range []int{1, 2} {
		f := fakeserver.Start(t, proto, nil)
		err := newLocker(t, Options{Failover: time.Minute}, f).Lock(t.Context())
		if sent := f.Requests(transport.VerbLock); !errors.Is(err, ErrUnsupported) || len(sent) > 0 {
			t.Errorf("protocol %d: got %v after %d requests, want %v and none", proto, err, len(sent), ErrUnsupported)
		}
	}
}

func TestBadFailoverIsRefused(t *testing.T) {
	for _, o := range []Options{{Failover: -1}, {Failover: time.Second}, {Failover: transport.MaxFailover + 1}, {Failover: time.Minute, Lease: time.Minute}} {
		if _, err := New(o); err == nil {
			t.Errorf("Failover %v with Lease %v: got no error", o.Failover, o.Lease)
		}
	}
}

func TestFailoverRenewsAtEachQuarterOfItsTimeSinceBoot(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	l := newLocker(t, Options{Failover: time.Minute}, f)
	c, err := dial(t.Context(), l.servers.first(), &l.opts)
	if err != nil {
		t.Fatal(err)
	}
	defer c.close()
	h := &hold{l: l, conn: c, renewed: 1504 * time.Second}
	p := h.startPinger()
	for renewals, after := range []time.Duration{10 * time.Second, 11 * time.Second} {
		if err := p.ping(h.renewed + after); err != nil || c.unansweredRenewals != renewals {
			t.Errorf("after %v: got %d renewals and %v, want %d", after, c.unansweredRenewals, err, renewals)
		}
	}
}

// The table counts the failover time from an unknown moment of the wait. So the holder must count it from a
// request that it has sent: its LOCK, or a RENEW.
func TestWaiterCountsItsTermFromARequest(t *testing.T) {
	const asked = time.Hour
	for name, c := range map[string]struct {
		o        Options
		wait     time.Duration
		renewals int
		since    time.Duration
	}{
		"a short wait": {Options{Failover: time.Minute, HoldLimit: NoLimit}, 14 * time.Second, 0, asked},
		"a long wait":  {Options{Failover: time.Minute, HoldLimit: NoLimit}, 15 * time.Second, 1, asked + 15*time.Second},
		"a time limit": {Options{Failover: time.Minute, HoldLimit: time.Hour}, time.Second, 1, asked + time.Second},
		"a lease":      {Options{Lease: time.Minute, HoldLimit: NoLimit}, time.Second, 1, asked + time.Second},
		"no term":      {Options{HoldLimit: time.Hour}, time.Second, 0, asked + time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			var clock, renewals atomic.Int64
			clock.Store(int64(asked))
			f := fakeserver.Start(t, 2, nil)
			f.SetIntercept(func(q transport.Request, w io.Writer) bool {
				granted := transport.Status{Owner: q.User, Locked: true, Locks: q.Locks, Fence: 1}
				switch q.Verb {
				case transport.VerbFeatures:
					_, _ = w.Write(transport.AppendFeatures(nil))
				case transport.VerbLock:
					clock.Add(int64(c.wait))
					_, _ = w.Write(granted.Append([]byte("print_waiting bob\n"), 2))
				case transport.VerbRenew:
					renewals.Add(1)
					_, _ = w.Write(granted.Append(nil, 2))
				default:
					return false
				}
				return true
			})
			c.o.Simulated = hostWithClock(f, &clock)
			beforeJob, termEnds := int64(-1), make(chan time.Duration, 1)
			c.o.Hooks.Obtained = func() { beforeJob = renewals.Load() }
			c.o.Hooks.Renewed = func(until time.Duration) {
				select {
				case termEnds <- until:
				default:
				}
			}
			l := newLocker(t, c.o, f)
			err := l.Lock(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if since := l.Grant().Since; since != c.since || beforeJob != int64(c.renewals) {
				t.Errorf("the hold counts from %v after %d renewals, want %v and %d", since, beforeJob, c.since, c.renewals)
			}
			if term := c.o.times().Term(); term > 0 {
				end := <-termEnds
				if end != c.since+term {
					t.Errorf("the first term ends at %v, want %v", end, c.since+term)
				}
			}
		})
	}
}

// An outage keeps a request for 6 s. Without a notice, the holder must assume that only the answer was slow.
func TestOutageBeforeTheGrantDoesNotUseUpTheLimit(t *testing.T) {
	for notice, want := range map[time.Duration]time.Duration{time.Minute: 20 * time.Second, 0: 14 * time.Second} {
		var clock atomic.Int64
		clock.Store(int64(time.Hour))
		f := fakeserver.Start(t, 2, nil)
		f.SetIntercept(func(q transport.Request, w io.Writer) bool {
			switch q.Verb {
			case transport.VerbFeatures:
				_, _ = w.Write(transport.AppendFeatures(nil))
			case transport.VerbLock:
				clock.Add(int64(6 * time.Second))
				_, _ = w.Write(transport.Status{Owner: q.User, Locked: true, Locks: q.Locks, Fence: 1}.Append(nil, 2))
			default:
				return false
			}
			return true
		})
		l := newLocker(t, Options{HoldLimit: 20 * time.Second, Notice: notice, Simulated: hostWithClock(f, &clock)}, f)
		err := l.Lock(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		h := l.current.Load()
		h.stopMonitor()
		_, left := h.left(l.opts.now())
		if left != want {
			t.Errorf("with a notice of %v, the work may take %v, want %v", notice, left, want)
		}
	}
}

func hostWithClock(f *fakeserver.Server, clock *atomic.Int64) *clienthost.Process {
	return &clienthost.Process{
		Host: "h", PID: 1000, Clock: func() time.Duration { return time.Duration(clock.Load()) },
		Dial: func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", f.Addr())
		},
	}
}

func TestStandInGivesAnEndingHoldNoMoreTime(t *testing.T) {
	for _, standIn := range []bool{false, true} {
		extended := false
		o := Options{Failover: time.Minute, Hooks: Hooks{Renewed: func(time.Duration) { extended = true }}}
		h := &hold{l: &Locker{opts: o}, standIn: standIn}
		h.ending.Store(true)
		if h.reportRenewed(); extended == standIn {
			t.Errorf("standIn is %v: extended is %v", standIn, extended)
		}
	}
}

// The holder renews at 100 s, is cut off, and hears of its ending at 130 s. A notice may have run since 100 s.
func TestNoTermOutlastsANoticeOfWhichTheHolderHeardLate(t *testing.T) {
	for _, c := range []struct {
		cause string
		o     Options
		want  time.Duration
	}{
		{CauseBroken, Options{}, 145 * time.Second},
		{CauseBroken, Options{Awaited: true}, 145 * time.Second},
		{CauseLimit, Options{}, 145 * time.Second},
		{CauseReplaced, Options{}, 145 * time.Second},
		{CauseUnreserved, Options{Divide: 1}, 145 * time.Second},
		{CauseReplaced, Options{Awaited: true}, 150 * time.Second},
		{CauseUnreserved, Options{Ticket: "ticket"}, 150 * time.Second},
		{CausePreempted, Options{}, 150 * time.Second},
	} {
		var ends []time.Duration
		c.o.Failover, c.o.Notice = 10*time.Second, 35*time.Second
		c.o.Hooks.Renewed = func(end time.Duration) { ends = append(ends, end) }
		h := &hold{l: &Locker{opts: c.o}, conn: new(conn)}
		h.noteTerm(100 * time.Second)
		for _, sent := range []time.Duration{130 * time.Second, 140 * time.Second} {
			h.noteEnding(transport.Reply{Kind: transport.ReplyEnding, Cause: c.cause})
			h.finishRenewal(transport.Status{Locked: true}, sent)
		}
		if len(ends) != 2 || ends[0] != 140*time.Second || ends[1] != c.want {
			t.Errorf("%s: the terms end at %v, want 2m20s and %v", c.cause, ends, c.want)
		}
	}
}

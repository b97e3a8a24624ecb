package client

import (
	"errors"
	"testing"
	"time"

	"github.com/lockerd/lockerd/transport"
)

func TestFailoverLocksNothingAtAnOlderServer(t *testing.T) {
	for _, proto := range []int{1, 2} {
		f := newFake(t, proto, nil)
		err := newLocker(t, Options{Failover: time.Minute}, f).Lock(t.Context())
		if sent := f.requests(transport.VerbLock); !errors.Is(err, ErrUnsupported) || len(sent) > 0 {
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
	f := newFake(t, 2, nil)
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

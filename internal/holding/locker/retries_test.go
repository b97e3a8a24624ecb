package locker

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

func TestRetriesAreQuickUnlessTheOptionsSayOtherwise(t *testing.T) {
	for _, c := range []struct {
		o                  Options
		least, most, pause time.Duration
		reports            int
	}{
		{Options{}, 90 * time.Second, 91 * time.Second, time.Second, 3},
		{Options{ConnectPatience: 5 * time.Second}, 5 * time.Second, 6 * time.Second, time.Second, 1},
		{Options{ConnectTries: 1}, 0, 0, 0, 0},
		{Options{ConnectTries: 2}, 30 * time.Second, time.Minute, time.Minute, 1},
		{Options{ConnectDelay: 5 * time.Second}, 10 * time.Second, 20 * time.Second, 10 * time.Second, 2},
	} {
		FQDN() // may use the network, which a bubble must not
		synctest.Test(t, func(t *testing.T) {
			began, last, pause, reports := time.Now(), time.Now(), time.Duration(0), 0
			c.o.Hooks.Retry = func(time.Duration, error) { reports++ }
			c.o.Dial = func(context.Context) (net.Conn, error) {
				pause, last = max(pause, time.Since(last)), time.Now()
				return nil, io.EOF
			}
			_, err := Acquire(t.Context(), c.o)
			if took := time.Since(began); !errors.Is(err, ErrNoServer) || took < c.least || took > c.most || pause > c.pause || reports != c.reports {
				t.Errorf("%+v: got %v after %v, with pauses up to %v and %d reports", c, err, took, pause, reports)
			}
		})
	}
}

// A second server cannot help a slow cluster. And a second server of IPC::Locker has another table,
// so it would grant a lock that is held.
func TestClientStaysWithASlowServer(t *testing.T) {
	t.Parallel()
	for proto, slow := range map[int]transport.Verb{1: transport.VerbVersion, 2: transport.VerbLock} {
		a, b := fakeserver.Start(t, proto, nil), fakeserver.Start(t, proto, nil)
		a.SetIntercept(func(q transport.Request, _ io.Writer) bool {
			if q.Verb == slow {
				time.Sleep(3 * seek.Stagger)
			}
			return false
		})
		if err := newLocker(t, Options{}, a, b).Lock(t.Context()); err != nil || len(b.Requests(transport.VerbLock)) > 0 {
			t.Errorf("proto %d: got the error %v, or a LOCK at the second server", proto, err)
		}
	}
}

package locker

import (
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

// Until a RENEW has confirmed the start of a run, other hosts wait for the run instead of skipping it.
func TestStartOfARunIsConfirmedAgainAfterAnError(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := fakeserver.Start(t, 2, nil)
	var renewals atomic.Int64
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		switch {
		case q.Verb == transport.VerbFeatures:
			_, _ = w.Write(transport.AppendFeatures(nil))
		case q.Verb == transport.VerbRenew && renewals.Add(1) == 1:
			_, _ = io.WriteString(w, "owner \nlocked 0\nerror no_leader 1 of 3 servers reachable\n\n\n")
		default:
			return false
		}
		return true
	})
	l := newLocker(t, Options{Locks: []string{"x"}, Once: time.Hour}, f)
	if err := l.Lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the client goes on with plain pings", func() bool { return f.Pings.Load() > 0 })
	if n := renewals.Load(); n < 2 {
		t.Errorf("got %d RENEW requests, want another one after the error", n)
	}
}

package locker

import (
	"io"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

// A holder takes each renewal as the confirmation of its hook's latest result. If ConfirmPin asked the hook,
// the answer to an older renewal would let a job run on while its lock fails over.
func TestConfirmPinLeavesTheHookToTheRenewals(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	pins := make(chan transport.Pin, 1)
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		switch q.Verb {
		case transport.VerbFeatures:
			_, _ = w.Write(transport.AppendFeatures(nil))
		case transport.VerbRenew:
			pins <- q.Pin
			_, _ = io.WriteString(w, "owner ann\nlocked 1\n\n\n")
		default:
			return false
		}
		return true
	})
	l := newLocker(t, Options{Failover: time.Minute, Hooks: Hooks{Pinned: func() bool {
		t.Error("Hooks.Pinned was asked outside a renewal")
		return true
	}}}, f)
	l.current.Store(&hold{l: l, proto: 2, Grant: Grant{Locks: []string{"x"}, Fence: 1}})
	defer l.current.Store(nil)
	err := l.ConfirmPin(t.Context())
	if err != nil || len(pins) == 0 {
		t.Fatalf("got %v after %d renewals", err, len(pins))
	}
	pin := <-pins
	if !pin.Pinned || pin.Turn == 0 {
		t.Errorf("got %+v, want a pin with a turn", pin)
	}
}

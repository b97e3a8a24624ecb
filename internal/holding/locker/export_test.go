package locker

import (
	"context"
	"io"
	"testing"

	"github.com/lockerd/lockerd/transport"
)

// AwaitSettled is Settle for one Locker. Other tests leave releases behind whose servers are gone.
func (l *Locker) AwaitSettled(ctx context.Context) error { return l.unsettled.Wait(ctx) }

// StatusLost is the exit status of a lost lock.
const StatusLost = statusLost

// StartWithoutRenewals starts a fake server that answers no RENEW. It returns the address, and the releases so far.
func StartWithoutRenewals(t *testing.T) (addr string, releases func() []transport.Request) {
	f := newFake(t, 2, nil)
	f.setIntercept(func(q transport.Request, _ io.Writer) bool { return q.Verb == transport.VerbRenew })
	return f.addr(), func() []transport.Request { return f.requests(transport.VerbUnlock) }
}

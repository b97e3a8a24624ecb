package locker

import (
	"errors"
	"io"
	"testing"

	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

// A node hears of a grant and of its ending at once, and cannot undo it. Only a release ends a hold that must give way.
func TestGrantThatIsEndingAtItsArrivalIsReleased(t *testing.T) {
	f := fakeserver.Start(t, 2, fakeserver.NewTable())
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		if q.Verb != transport.VerbLock {
			return false
		}
		fault := transport.Faultf(transport.WordLost, "the lock was granted, but the hold has already ended: drained")
		if q.Turn > 1 {
			fault = transport.Faultf(transport.WordRefused, `this owner's hold of "a" is ending (drained): release it first`)
		}
		w.Write(transport.Status{Fault: fault}.Append(nil, 2))
		return true
	})
	err := newLocker(t, Options{Locks: []string{"a"}}, f).Lock(t.Context())
	if !errors.Is(err, request.ErrGrantEnded) {
		t.Errorf("got %v, want the end of the grant", err)
	}
	releases := f.Requests(transport.VerbUnlock)
	if len(releases) != 1 || releases[0].ID != f.Requests(transport.VerbLock)[0].ID {
		t.Errorf("got the releases %+v, want one of this request", releases)
	}
}

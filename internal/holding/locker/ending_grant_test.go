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
// A server of the last release names no cause.
func TestGrantThatIsEndingAtItsArrivalIsReleased(t *testing.T) {
	for _, cause := range []string{"drained", ""} {
		t.Run("cause="+cause, func(t *testing.T) { testEndingGrant(t, cause) })
	}
}

func testEndingGrant(t *testing.T, cause string) {
	f := fakeserver.Start(t, 2, fakeserver.NewTable())
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		if q.Verb != transport.VerbLock {
			return false
		}
		st := transport.Status{Fault: transport.Faultf(transport.WordLost, "any text")}
		if q.Turn > 1 {
			st.Fault.Word, st.EndingCause = transport.WordRefused, cause
		}
		w.Write(st.Append(nil, 2))
		return true
	})
	err := newLocker(t, Options{Locks: []string{"a"}}, f).Lock(t.Context())
	if !errors.Is(err, ErrRefused) || errors.Is(err, request.ErrGrantEnded) != (cause != "") {
		t.Errorf("got %v, want a refusal, with the end of the grant if the server names its cause", err)
	}
	releases := f.Requests(transport.VerbUnlock)
	if len(releases) != 1 || releases[0].ID != f.Requests(transport.VerbLock)[0].ID {
		t.Errorf("got the releases %+v, want one of this request", releases)
	}
}

package locker

import (
	"io"
	"testing"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

// After a revocation, a node refuses a STATUS without the proof of a hold.
func TestHolderFindsAWorkingServerAfterARevocation(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	l := newLocker(t, Options{Locks: []string{"x"}}, f)
	if err := l.Lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	g := l.Grant()
	for _, own := range []transport.Status{{Owner: "ann", Locked: true, Fence: g.Fence}, {Fault: &transport.Fault{Word: transport.WordLost}}} {
		f.SetIntercept(func(q transport.Request, w io.Writer) bool {
			if q.Verb != transport.VerbStatus {
				return false
			}
			answer := own
			if q.Fence != g.Fence || q.ID != g.ID {
				answer = transport.Status{Fault: &transport.Fault{Word: transport.WordRefused}}
			}
			_, _ = w.Write(answer.Append(nil, 2))
			return true
		})
		if err := l.readAt(t.Context(), l.servers.first()); err != nil {
			t.Errorf("%+v: got %v, want a working server", own, err)
		}
	}
}

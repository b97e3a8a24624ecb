package locker

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

// CheckAnchor needs no hold of its own, and leaves no anchor open. Only the answer "elsewhere"
// gives ErrElsewhere.
func TestCheckAnchor(t *testing.T) {
	refusal := func(word string) []byte {
		return transport.Status{Fault: &transport.Fault{Word: word}}.Append(nil, 2)
	}
	for name, tc := range map[string]struct {
		answer []byte
		want   error
	}{
		"anchored":     {transport.AppendAnchored(nil, 7), nil},
		"another host": {refusal(transport.WordElsewhere), ErrElsewhere},
		"hold is over": {refusal(transport.WordLost), ErrLost},
		"no server":    {refusal(transport.WordStopping), ErrNoServer},
	} {
		t.Run(name, func(t *testing.T) {
			f := fakeserver.Start(t, 2, nil)
			f.SetIntercept(func(q transport.Request, w io.Writer) bool {
				if q.Verb == transport.VerbAnchor {
					_, _ = w.Write(tc.answer)
				}
				return q.Verb == transport.VerbAnchor
			})
			err := newLocker(t, Options{Locks: []string{"x"}, PID: 42}, f).CheckAnchor(t.Context(), 7)
			if !errors.Is(err, tc.want) || errors.Is(err, ErrElsewhere) != (tc.want == ErrElsewhere) {
				t.Errorf("got error %v, want %v", err, tc.want)
			}
			if got := f.Requests(transport.VerbAnchor); len(got) == 0 || got[0].Fence != 7 || got[0].PID != 42 {
				t.Errorf("got the requests %+v, want an ANCHOR for fence 7 and pid 42", got)
			}
			testwait.Until(t, "the client has closed its connections", func() bool { return f.Sockets() == 0 })
		})
	}
}

// A server only names the port of this host. It is asked again when that port fails.
func TestLaterAnchorsComeStraightFromTheNodeOfTheHost(t *testing.T) {
	server, node := fakeserver.Start(t, 2, nil), fakeserver.Start(t, 2, nil)
	var instance atomic.Int32 // of the node
	elsewhere := transport.Status{Fault: &transport.Fault{Word: transport.WordElsewhere}}
	server.SetIntercept(func(q transport.Request, w io.Writer) bool {
		if q.Verb == transport.VerbAnchor {
			named := transport.AppendWatcher(nil, transport.Watcher{Instance: fmt.Sprint(instance.Load()), Network: "tcp", Addr: node.Addr()})
			_, _ = w.Write(elsewhere.Append(named, 2))
		}
		return q.Verb == transport.VerbAnchor
	})
	node.SetIntercept(func(q transport.Request, w io.Writer) bool {
		switch {
		case q.Verb == transport.VerbFeatures:
			_, _ = w.Write(transport.AppendFeatures(nil))
		case q.Verb != transport.VerbAnchor:
			return false
		case q.Instance == fmt.Sprint(instance.Load()):
			_, _ = w.Write(transport.AppendAnchored(nil, q.Fence))
		default:
			_, _ = w.Write(elsewhere.Append(nil, 2))
		}
		return true
	})
	l := newLocker(t, Options{Locks: []string{"x"}}, server)
	err := l.Lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for starts := 1; starts <= 2; starts++ {
		instance.Add(1)
		for range 3 {
			anchor, err := l.Anchor(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			anchor.Close()
		}
		if got := len(server.Requests(transport.VerbAnchor)); got != starts {
			t.Errorf("after %d starts of the node, the server was asked %d times", starts, got)
		}
	}
}

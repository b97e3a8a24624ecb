package locker

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

// This file counts the connections that the first anchor needs.

// distantConn seems to lead to another host.
type distantConn struct{ net.Conn }

func (distantConn) LocalAddr() net.Addr  { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 2)} }
func (distantConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }

func TestHostWithoutNodeOpensOneConnection(t *testing.T) {
	for name, c := range map[string]struct {
		isNode bool
		fails  bool // at the first LOCK
		wait   time.Duration
		want   int
	}{
		"at once":                  {want: 1},
		"after a long wait":        {wait: noNodeTime, want: 2},
		"after a failed attempt":   {fails: true, want: 3},
		"the server is a node too": {isNode: true, want: 3},
	} {
		t.Run(name, func(t *testing.T) {
			server := fakeserver.Start(t, 2, nil)
			var hasFailed atomic.Bool
			server.SetIntercept(func(q transport.Request, w io.Writer) bool {
				switch {
				case q.Verb == transport.VerbLock && c.fails && !hasFailed.Load():
					hasFailed.Store(true)
					_, _ = w.Write(transport.Status{Fault: &transport.Fault{Word: transport.WordTooMany}}.Append(nil, 2))
				case q.Verb != transport.VerbAnchor:
					return false
				case c.isNode:
					_, _ = w.Write(transport.AppendAnchored(nil, q.Fence))
				default:
					_, _ = w.Write(transport.Status{Fault: &transport.Fault{Word: transport.WordElsewhere}}.Append(nil, 2))
				}
				return true
			})
			dial := func(ctx context.Context) (net.Conn, error) {
				nc, err := new(net.Dialer).DialContext(ctx, "unix", server.Addr())
				return distantConn{nc}, err
			}
			l := newLocker(t, Options{Locks: []string{"x"}, Anchors: true, Dial: dial, ConnectTries: 2, ConnectDelay: time.Millisecond})
			err := l.Lock(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if c.wait > 0 {
				l.sawNoNode.Store(new(time.Now().Add(-c.wait)))
			}
			_, err = l.Anchor(t.Context())
			got := int(server.Accepted.Load())
			if errors.Is(err, ErrElsewhere) == c.isNode || got != c.want {
				t.Errorf("got %v after %d connections, want %d", err, got, c.want)
			}
		})
	}
}

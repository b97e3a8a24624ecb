package locker

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

// burst makes 200 tries at once through a window of 4. It returns how long they took.
func burst(t *testing.T, dial func(context.Context) (net.Conn, error), want error) time.Duration {
	t.Helper()
	base, err := New(Options{Locks: []string{"a"}, User: "ann", Try: true, ConnectTries: 1, Dial: dial, Simulated: fakeserver.VirtualHost()})
	if err != nil {
		t.Fatal(err)
	}
	base.window.calls = make(chan struct{}, 4)
	began := time.Now()
	var calls sync.WaitGroup
	for range 200 {
		calls.Go(func() {
			err := base.sibling(base.opts).Lock(t.Context())
			if !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		})
	}
	calls.Wait()
	return time.Since(began)
}

func TestBurstAsksSlowServerOnceForEachCall(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var requests atomic.Int32
		working := make(chan struct{}, 1)
		answer := func(w io.Writer) {
			requests.Add(1)
			working <- struct{}{}
			time.Sleep(AnswerTime / 50)
			<-working
			_, _ = w.Write(transport.Status{Owner: "bob"}.Append(nil, 2))
		}
		burst(t, func(context.Context) (net.Conn, error) { return scriptedServer(answer) }, ErrBusy)
		if n := requests.Load(); n != 200 {
			t.Errorf("200 calls have sent %d requests", n)
		}
	})
}

func TestBurstMeetsAnOutageTogether(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const timeout = time.Second
		took := burst(t, func(context.Context) (net.Conn, error) {
			time.Sleep(timeout)
			return nil, io.EOF
		}, ErrNoServer)
		if took > windowPatience+timeout {
			t.Errorf("the last call failed after %v", took)
		}
	})
}

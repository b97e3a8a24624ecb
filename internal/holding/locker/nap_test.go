package locker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
)

// holdUnderScript takes a lock from a server that grants each request after a delay. The writer reaches the holder.
func holdUnderScript(t *testing.T, o Options, delay time.Duration) (*Locker, io.Writer) {
	t.Helper()
	var server io.Writer
	o.Locks, o.User, o.Hosts, o.Simulated = []string{"a"}, "ann", []string{"127.0.0.1:1"}, fakeserver.VirtualHost()
	o.Simulated.Dial = func(context.Context, string) (net.Conn, error) {
		return scriptedServer(func(w io.Writer) {
			server = w
			time.Sleep(delay)
			fmt.Fprint(w, "owner ann\nlocked 1\nlockname a\nfence 7\n\n")
		})
	}
	l, err := Acquire(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l, server
}

func TestShortHoldStartsNoGoroutine(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		l, _ := holdUnderScript(t, Options{Notice: DefaultNotice}, 0)
		lost := l.Lost()
		l.GoIfLasting(func() { t.Error("a short hold was watched") })
		err := l.Unlock(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if loss, isLost := <-lost; isLost {
			t.Errorf("a released hold was lost: %v", loss)
		}
	})
}

func TestNapDelaysOnlyTheLossOfAHolderWithTime(t *testing.T) {
	for name, c := range map[string]struct {
		o           Options
		delay, want time.Duration
	}{
		"usual notice": {Options{Notice: DefaultNotice}, 0, napTime},
		"old grant":    {Options{Notice: DefaultNotice}, time.Second, 0},
		"short notice": {Options{Notice: 10 * time.Millisecond}, 0, 0},
		"no notice":    {Options{}, 0, 0},
		"short limit":  {Options{Notice: DefaultNotice, HoldLimit: 10 * time.Millisecond}, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				l, server := holdUnderScript(t, c.o, c.delay)
				var watched atomic.Bool
				l.GoIfLasting(func() { watched.Store(true) })
				granted := time.Now()
				fmt.Fprint(server, "lost 7 broken\n")
				loss := <-l.Lost()
				synctest.Wait()
				if took := time.Since(granted); loss.Cause != CauseBroken || took != c.want || !watched.Load() {
					t.Errorf("got %v after %v, want it after %v; watched: %v", loss, took, c.want, watched.Load())
				}
				if err := l.Unlock(t.Context()); !errors.Is(err, ErrLost) {
					t.Errorf("the release gave %v", err)
				}
			})
		})
	}
}

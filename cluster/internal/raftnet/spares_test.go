package raftnet

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// idleListener accepts nothing until it is closed.
type idleListener chan struct{}

func (l idleListener) Accept() (net.Conn, error) { <-l; return nil, net.ErrClosed }
func (l idleListener) Close() error              { close(l); return nil }
func (idleListener) Addr() net.Addr              { return address("own") }

func TestSparesAreUsedAndReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var far []net.Conn
		dialed := func() []net.Conn { mu.Lock(); defer mu.Unlock(); return far }
		tr := New(Config{
			Context: t.Context(), Log: hclog.NewNullLogger(), Listener: make(idleListener), ID: "own",
			Place: func(_ raft.ServerID, addr raft.ServerAddress) raft.ServerAddress { return addr },
			Dial: func(context.Context, string) (net.Conn, error) {
				a, b := net.Pipe()
				go func() { _, _ = b.Read(make([]byte, 100)) }() // the first bytes
				mu.Lock()
				defer mu.Unlock()
				far = append(far, b)
				return a, nil
			},
		})
		defer tr.Close()
		go tr.KeepSpares(func() []raft.Server { return []raft.Server{{ID: "other", Address: "a:1"}} })
		want := func(when string, n int) {
			t.Helper()
			if got := len(dialed()); got != n {
				t.Fatalf("%s: got %d connections, want %d", when, got, n)
			}
		}
		time.Sleep(time.Minute + refillEvery/2)
		want("after a minute", sparesEach)
		if _, err := tr.layer.Dial(joinTarget("other", "a:1"), time.Second); err != nil {
			t.Fatal(err)
		}
		want("when Raft dials", sparesEach)
		_ = dialed()[1].Close()
		time.Sleep(time.Minute)
		want("after one was taken and one has ended", sparesEach+2)
	})
}

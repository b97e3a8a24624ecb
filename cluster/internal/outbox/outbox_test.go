package outbox

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/internal/test/pipenet"
	"github.com/lockerd/lockerd/transport"
)

// outboxPair returns an outbox, the far end of its connection, and their network.
func outboxPair(t *testing.T) (*Outbox, net.Conn, *pipenet.Net) {
	t.Helper()
	nw := pipenet.New()
	ln, err := nw.Listen("b")
	if err != nil {
		t.Fatal(err)
	}
	near, err := nw.Dial(context.Background(), "a", "b")
	if err != nil {
		t.Fatal(err)
	}
	far, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	_ = ln.Close()
	return New(near), far, nw
}

// TestOutboxSendsAllInOrder has several senders and one reader. Everything that was sent before
// Close arrives. The frames of each sender are in order.
func TestOutboxSendsAllInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, far, _ := outboxPair(t)
		var writer, senders sync.WaitGroup
		writer.Go(o.Run)
		const each = 500
		for s := range byte(4) {
			senders.Go(func() {
				for i := range each {
					o.Send(s, binary.AppendUvarint(nil, uint64(i)))
				}
			})
		}
		go func() {
			senders.Wait()
			o.Close()
			o.Send(9, nil) // dropped: the outbox is closed
			writer.Wait()
			_ = o.conn.Close()
		}()
		next := make([]uint64, 4)
		for r := bufio.NewReader(far); ; {
			kind, b, err := transport.ReadFrame(r, nil, 1<<10)
			if err != nil {
				break
			}
			i, n := binary.Uvarint(b)
			if n <= 0 || int(kind) >= len(next) || i != next[kind] {
				t.Fatalf("sender %d: got frame %d, want the next one", kind, i)
			}
			next[kind]++
		}
		if !slices.Equal(next, []uint64{each, each, each, each}) {
			t.Errorf("got %v frames, want %d from each sender", next, each)
		}
		_ = far.Close()
	})
}

// TestFullOutboxEndsTheConnection sends more than an outbox can keep. The sender never waits,
// and the connection ends.
func TestFullOutboxEndsTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, far, _ := outboxPair(t)
		var writer sync.WaitGroup
		writer.Go(o.Run)
		began := time.Now()
		frame := make([]byte, 1<<20)
		for range 2*maxWaiting/len(frame) + 2 {
			o.Send(1, frame)
		}
		if took := time.Since(began); took > 0 {
			t.Errorf("the sender waited for %v, want no wait", took)
		}
		writer.Wait()
		if took := time.Since(began); took >= writeTimeout {
			t.Errorf("the connection ended after %v, want before the write's timeout", took)
		}
		if o.buf != nil && len(*o.buf) > maxWaiting+2*len(frame) {
			t.Errorf("the outbox keeps %d bytes, want at most %d", len(*o.buf), maxWaiting+2*len(frame))
		}
		_ = far.Close()
	})
}

// TestOutboxGivesUpOnASilentPeer sends while the network is cut. The write fails after
// writeTimeout.
func TestOutboxGivesUpOnASilentPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, far, nw := outboxPair(t)
		nw.UserTimeout = 0
		nw.Cut("a", "b")
		began := time.Now()
		o.Send(1, make([]byte, 2*pipenet.Window))
		o.Run()
		if took := time.Since(began); took != writeTimeout {
			t.Errorf("the write failed after %v, want %v", took, writeTimeout)
		}
		nw.Heal()
		_ = far.Close()
	})
}

// TestOneFrameMayBeLargerThanTheLimit sends one frame of more than maxWaiting bytes, as a server
// does when it sends a large lock table to an agent.
func TestOneFrameMayBeLargerThanTheLimit(t *testing.T) {
	here, there := net.Pipe()
	o := New(here)
	go o.Run()
	defer o.Close()
	o.Send(1, make([]byte, maxWaiting+1))
	if n, err := io.CopyN(io.Discard, there, maxWaiting+1); err != nil {
		t.Errorf("got %d bytes, %v; want the whole frame", n, err)
	}
}

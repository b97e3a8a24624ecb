package pipenet

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/nettest"
)

func TestConnBehavesLikeNetConn(t *testing.T) {
	nettest.TestConn(t, func() (net.Conn, net.Conn, func(), error) {
		n := New()
		ln, err := n.Listen("b")
		if err != nil {
			return nil, nil, nil, err
		}
		c1, err := n.Dial(context.Background(), "a", "b")
		if err != nil {
			return nil, nil, nil, err
		}
		c2, err := ln.Accept()
		return c1, c2, func() { c1.Close(); c2.Close(); ln.Close() }, err
	})
}

// connect returns both ends of a connection from host a to host b, and the listener at b.
func connect(t *testing.T, n *Net) (a, b net.Conn, ln net.Listener) {
	t.Helper()
	ln, err := n.Listen("b")
	if err != nil {
		t.Fatal(err)
	}
	a, err = n.Dial(t.Context(), "a", "b")
	if err != nil {
		t.Fatal(err)
	}
	b, err = ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if a.RemoteAddr().String() != "b" || b.RemoteAddr().String() != "a" {
		t.Fatalf("got the remote addresses %v and %v, want b and a", a.RemoteAddr(), b.RemoteAddr())
	}
	return a, b, ln
}

func write(t *testing.T, c net.Conn, s string) {
	t.Helper()
	if _, err := io.WriteString(c, s); err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, c net.Conn, want string) {
	t.Helper()
	b := make([]byte, len(want))
	if _, err := io.ReadFull(c, b); err != nil || string(b) != want {
		t.Fatalf("read %q, %v; want %q", b, err, want)
	}
}

func TestDialAndListenErrors(t *testing.T) {
	n := New()
	if _, err := n.Dial(t.Context(), "a", "b"); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dial without a listener: got error %v, want ECONNREFUSED", err)
	}
	ln, err := n.Listen("b")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.Listen("b"); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("second listener at one address: got error %v, want EADDRINUSE", err)
	}
	c, err := n.Dial(t.Context(), "a", "b")
	if err != nil {
		t.Fatal(err)
	}
	ln.Close()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("read after the listener closed without accepting: got error %v, want ECONNRESET", err)
	}
	if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Close: got error %v, want net.ErrClosed", err)
	}
	if _, err := n.Dial(t.Context(), "a", "b"); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dial after Close: got error %v, want ECONNREFUSED", err)
	}
}

func TestDeadlineInVirtualTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, _ := connect(t, New())
		start := time.Now()
		a.SetReadDeadline(start.Add(time.Hour))
		if _, err := a.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("read: got error %v, want os.ErrDeadlineExceeded", err)
		}
		if d := time.Since(start); d != time.Hour {
			t.Fatalf("the read ended after %v, want 1h", d)
		}
		a.SetDeadline(time.Now().Add(time.Minute))
		if sent, err := a.Write(make([]byte, 2*Window)); sent != Window || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("got %d bytes written, error %v; want %d, os.ErrDeadlineExceeded", sent, err, Window)
		}
		a.SetDeadline(time.Time{})
		go b.Close()
		synctest.Wait()
		if _, err := a.Write([]byte("x")); !errors.Is(err, syscall.EPIPE) {
			t.Fatalf("write after the other end closed: got error %v, want EPIPE", err)
		}
		if _, err := a.Read(make([]byte, 1)); err != io.EOF {
			t.Fatalf("read after the other end closed: got error %v, want io.EOF", err)
		}
	})
}

func TestBytesSentOverACutLinkArriveAfterHeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		a, b, _ := connect(t, n)
		n.Cut("b", "a")
		write(t, a, "held")
		b.SetReadDeadline(time.Now().Add(time.Second))
		if _, err := b.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("read over a cut link: got error %v, want os.ErrDeadlineExceeded", err)
		}
		b.SetReadDeadline(time.Time{})
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if _, err := n.Dial(ctx, "a", "b"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("dial over a cut link: got error %v, want context.DeadlineExceeded", err)
		}
		if _, err := n.Dial(t.Context(), "c", "b"); err != nil {
			t.Fatalf("dial from a third host: %v", err)
		}
		n.Heal()
		write(t, a, " and sent")
		read(t, b, "held and sent")
	})
}

func TestLongCutTimesOutBothEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		a, b, _ := connect(t, n)
		n.Isolate("b")
		start := time.Now()
		for _, c := range []net.Conn{a, b} {
			if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ETIMEDOUT) {
				t.Fatalf("read: got error %v, want ETIMEDOUT", err)
			}
		}
		if d := time.Since(start); d != n.UserTimeout {
			t.Fatalf("the connection broke after %v, want %v", d, n.UserTimeout)
		}
	})
}

func TestKillResetsConnectionsAndRefusesDials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		a, b, ln := connect(t, n)
		write(t, b, "never read")
		n.Kill("b")
		for _, c := range []net.Conn{a, b} {
			if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("read: got error %v, want ECONNRESET", err)
			}
		}
		if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("accept: got error %v, want net.ErrClosed", err)
		}
		if _, err := n.Dial(t.Context(), "a", "b"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("dial: got error %v, want ECONNREFUSED", err)
		}
		if _, err := n.Listen("b"); err != nil {
			t.Errorf("listen again: %v", err)
		}
		if _, err := n.Dial(t.Context(), "a", "b"); err != nil {
			t.Errorf("dial again: %v", err)
		}
	})
}

// While a link is cut, one end does not notice that the other host is killed. After Heal it
// does.
func TestKillIsNoticedOnlyAfterHeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		n.UserTimeout = 0
		a, _, _ := connect(t, n)
		n.Isolate("b")
		n.Kill("b")
		a.SetReadDeadline(time.Now().Add(time.Hour))
		if _, err := a.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("read over the cut link: got error %v, want os.ErrDeadlineExceeded", err)
		}
		a.SetReadDeadline(time.Time{})
		n.Heal()
		if _, err := a.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Fatalf("read after Heal: got error %v, want ECONNRESET", err)
		}
	})
}

func TestWriteLargerThanTheWindowArrives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, _ := connect(t, New())
		msg := bytes.Repeat([]byte("0123456789"), 50_000)
		go func() {
			a.Write(msg)
			a.Close()
		}()
		got, err := io.ReadAll(b)
		if err != nil || !bytes.Equal(got, msg) {
			t.Fatalf("got %d bytes, error %v; want the %d bytes written", len(got), err, len(msg))
		}
	})
}

func TestClosedLinksAreForgotten(t *testing.T) {
	n := New()
	a, b, _ := connect(t, n)
	a.Close()
	b.Close()
	if len(n.links) != 0 {
		t.Fatalf("got %d links after both ends closed, want 0", len(n.links))
	}
}

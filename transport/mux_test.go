package transport

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"
)

// serveMux runs a Mux on a loopback port until the test ends. Before it starts the Mux, it
// calls the function set, which registers listeners and changes settings.
func serveMux(t *testing.T, set func(*Mux)) *Mux {
	t.Helper()
	ln, err := Listen(t.Context(), "127.0.0.1:0", nil)
	if err != nil {
		t.Fatal(err)
	}
	m := NewMux(ln)
	set(m)
	served := make(chan error, 1)
	go func() { served <- m.Serve() }()
	t.Cleanup(func() {
		m.Close()
		if err := <-served; err != nil {
			t.Errorf("Serve: %v", err)
		}
	})
	return m
}

// dial connects to m, and sends a text.
func dial(t *testing.T, m *Mux, send string) net.Conn {
	t.Helper()
	c, err := new(Dialer).Dial(t.Context(), m.ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if _, err := io.WriteString(c, send); err != nil {
		t.Fatal(err)
	}
	return c
}

// awaitClose waits until m has closed c.
func awaitClose(t *testing.T, c net.Conn) {
	t.Helper()
	c.SetReadDeadline(time.Now().Add(10 * time.Second))
	n, err := c.Read(make([]byte, 1))
	var ne net.Error
	if n > 0 || errors.As(err, &ne) && ne.Timeout() {
		t.Fatalf("the connection is still open after 10 s (read %d bytes, %v)", n, err)
	}
}

func TestMuxSelectsTheListenerByFirstByte(t *testing.T) {
	var a, b net.Listener
	m := serveMux(t, func(m *Mux) { a, b = m.Listen('A'), m.Listen('B') })
	ca, cb := dial(t, m, "Afirst"), dial(t, m, "Bsecond")
	for _, x := range []struct {
		ln   net.Listener
		cl   net.Conn
		want string
	}{{b, cb, "second"}, {a, ca, "first"}} {
		c, err := x.ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		x.cl.Close()
		got, err := io.ReadAll(c)
		if err != nil || string(got) != x.want {
			t.Errorf("read %q, %v; want %q", got, err, x.want)
		}
		c.Close()
	}
}

func TestMuxRejectsInvalidConnections(t *testing.T) {
	t.Run("unknown first byte", func(t *testing.T) {
		m := serveMux(t, func(m *Mux) { m.Listen('A') })
		awaitClose(t, dial(t, m, "Z"))
		if s := m.Stats(); s.Strangers != 1 {
			t.Errorf("got %+v, want Strangers to be 1", s)
		}
	})
	t.Run("silence", func(t *testing.T) {
		m := serveMux(t, func(m *Mux) { m.Listen('A'); m.FirstByteTimeout = 20 * time.Millisecond })
		awaitClose(t, dial(t, m, ""))
		if s := m.Stats(); s.Silent != 1 {
			t.Errorf("got %+v, want Silent to be 1", s)
		}
	})
	t.Run("closed listener", func(t *testing.T) {
		var a net.Listener
		m := serveMux(t, func(m *Mux) { a = m.Listen('A') })
		waiting := dial(t, m, "A")
		a.Close()
		awaitClose(t, waiting)
		awaitClose(t, dial(t, m, "A"))
		if _, err := a.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept after Close: got error %v, want net.ErrClosed", err)
		}
	})
	t.Run("too many pending", func(t *testing.T) {
		var a net.Listener
		m := serveMux(t, func(m *Mux) { a = m.Listen('A'); m.MaxPending = 1 })
		first := dial(t, m, "") // sends nothing yet, so it alone fills MaxPending
		awaitClose(t, dial(t, m, "A"))
		if s := m.Stats(); s.Refused != 1 {
			t.Errorf("got %+v, want Refused to be 1", s)
		}
		io.WriteString(first, "A")
		c, err := a.Accept()
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
	})
}

// The Mux closes accepted connections too, because Raft's NetworkTransport does not.
func TestMuxCloseEndsAcceptedConnections(t *testing.T) {
	var a net.Listener
	m := serveMux(t, func(m *Mux) { a = m.Listen('A') })
	client := dial(t, m, "A")
	if _, err := a.Accept(); err != nil {
		t.Fatal(err)
	}
	pending, silent := dial(t, m, "A"), dial(t, m, "")
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	for _, c := range []net.Conn{client, pending, silent} {
		awaitClose(t, c)
	}
	if _, err := a.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Close: got error %v, want net.ErrClosed", err)
	}
	if len(m.conns) != 0 || m.pending != 0 {
		t.Errorf("after Close: got %d connections, %d pending; want 0, 0", len(m.conns), m.pending)
	}
}

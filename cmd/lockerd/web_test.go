package main

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// dialWeb opens a connection that is closed at the end of the test.
func dialWeb(t *testing.T, addr string) net.Conn {
	t.Helper()
	c, err := net.DialTimeout("tcp", addr, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	return c
}

// statusOf sends a request on a new connection, and leaves the connection open. It returns the
// status of the answer.
func statusOf(t *testing.T, addr, host, path string) int {
	t.Helper()
	c := dialWeb(t, addr)
	fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: %s\r\n\r\n", path, host)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	resp.Body.Close()
	return resp.StatusCode
}

func TestRunningDaemon(t *testing.T) {
	t.Parallel()
	cmd := command(t, "--http-names", "locks.example.com")
	cmd.Env = append(cmd.Env, "LOCKERD_JION=x")
	d := start(t, cmd)
	addr := field(d.logged("serving"), "http")

	if line := d.logged("misspelled"); !strings.Contains(line, "LOCKERD_JION") {
		t.Errorf("the warning %q does not name LOCKERD_JION", line)
	}

	t.Run("answers under the names of --http-names", func(t *testing.T) {
		given, foreign := statusOf(t, addr, "locks.example.com", "/v1/status"), statusOf(t, addr, "other.example.com", "/v1/status")
		if given != http.StatusOK || foreign/100 != 4 {
			t.Errorf("status %d for the given name and %d for another one, want 200 and a refusal", given, foreign)
		}
	})

	// A client may keep its connection open after the answer.
	t.Run("idle connections do not block new ones", func(t *testing.T) {
		for i := range maxWeb + 50 {
			if code := statusOf(t, addr, "x", "/healthz"); code != http.StatusOK {
				t.Fatalf("connection %d: status %d, want 200", i+1, code)
			}
		}
	})

	// The server's header timeout closes silent connections too, so /readyz must answer before that
	// timeout. A busy machine may be too slow for that, so the test tries several times.
	t.Run("silent connections do not block readyz", func(t *testing.T) {
		const headerTimeout = 5 * time.Second
		for range 10 {
			began := time.Now()
			var silent []net.Conn
			for range maxWeb + 50 {
				silent = append(silent, dialWeb(t, addr))
			}
			if code := statusOf(t, addr, "x", "/readyz"); code != http.StatusOK && code != http.StatusServiceUnavailable {
				t.Fatalf("status %d, want 200 or 503", code)
			}
			if time.Since(began) < headerTimeout {
				return
			}
			for _, c := range silent {
				c.Close()
			}
		}
		t.Error("/readyz answered only after the silent connections had timed out")
	})
}

func TestOnlyTheOldestSilentConnectionIsClosed(t *testing.T) {
	l := &webLimit{setKeepAlives: func(bool) {}}
	admin, active, oldest := &net.UnixConn{}, &net.TCPConn{}, &net.TCPConn{}
	l.count(admin, http.StateNew)
	l.count(active, http.StateNew)
	l.count(active, http.StateActive)
	l.count(oldest, http.StateNew)
	for l.open < maxWeb-1 {
		if l.count(&net.TCPConn{}, http.StateNew) != nil {
			t.Fatalf("a connection is closed with only %d open", l.open)
		}
	}
	if l.count(&net.TCPConn{}, http.StateNew) != oldest {
		t.Error("the oldest silent connection to the HTTP port is not closed at the limit")
	}
}

// Connections begin and end at the same time. The last call of setKeepAlives must still fit the
// number of connections.
func TestKeepAliveFitsTheNumberOfConnections(t *testing.T) {
	keepAlive := true
	l := &webLimit{setKeepAlives: func(on bool) {
		if on {
			time.Sleep(time.Millisecond) // a concurrent call could overtake this one
		}
		keepAlive = on
	}}
	for range maxWeb/2 + 1 {
		l.note(nil, http.StateNew)
	}
	for range 50 {
		var both sync.WaitGroup
		both.Go(func() { l.note(nil, http.StateNew) })
		both.Go(func() { l.note(nil, http.StateClosed) })
		both.Wait()
		if keepAlive {
			t.Fatalf("keep-alive is on with %d connections", l.open)
		}
	}
}

package main

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/netutil"
)

// The HTTP port allows maxWeb connections at a time, and a client may keep its connection open
// after the answer. New clients must get an answer even if more than maxWeb clients do so.
func TestIdleHTTPConnectionsDoNotBlockNewOnes(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprintln(w, "ok") })}
	s.ConnState = (&webLimit{setKeepAlives: s.SetKeepAlivesEnabled}).note
	served := make(chan error, 1)
	go func() { served <- s.Serve(netutil.LimitListener(ln, maxWeb)) }()
	t.Cleanup(func() { s.Close(); <-served })
	for i := range maxWeb + 50 {
		c, err := net.DialTimeout("tcp", ln.Addr().String(), 5*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(30 * time.Second))
		fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: x\r\n\r\n")
		if line, err := bufio.NewReader(c).ReadString('\n'); err != nil || line != "HTTP/1.1 200 OK\r\n" {
			t.Fatalf("connection %d: got %q, %v; want status 200", i+1, line, err)
		}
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

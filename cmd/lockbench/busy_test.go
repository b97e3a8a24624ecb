package main

import (
	"net"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/transport"
)

// A pair is a LOCK and its UNLOCK. The time of a pair includes its failed attempts, even if the
// pair never succeeds.
func TestWorstPairIncludesFailedAttempts(t *testing.T) {
	const attempts, stall = 2, 50 * time.Millisecond
	for name, c := range map[string]struct {
		fails    transport.Verb
		recovers bool
	}{
		"LOCK fails":     {transport.VerbLock, true},
		"UNLOCK fails":   {transport.VerbUnlock, true},
		"never succeeds": {transport.VerbLock, false},
	} {
		t.Run(name, func(t *testing.T) {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer ln.Close()
			b := newBusy("b", []loadgen.Port{{Addr: ln.Addr().String()}})
			l := startLoad(t.Context(), []*busy{b})
			defer l.stop()
			// serve accepts a connection, and answers its requests until last(verb) is true.
			// It leaves that request unanswered, and returns the connection.
			serve := func(last func(transport.Verb) bool) net.Conn {
				conn, err := ln.Accept()
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { conn.Close() })
				for in := transport.NewReader(conn); ; {
					q, err := in.Next()
					if err != nil {
						t.Fatal(err)
					}
					if last(q.Verb) {
						return conn
					}
					conn.Write(transport.Status{Owner: "b", Locked: q.Verb == transport.VerbLock, Locks: q.Locks}.Append(nil, 1))
				}
			}
			for range attempts {
				conn := serve(func(v transport.Verb) bool { return v == c.fails })
				time.Sleep(stall) // a longer sleep only makes the pair slower
				conn.Close()
			}
			serve(func(transport.Verb) bool { return !c.recovers || b.pairs.Load() > 0 })
			l.stop()
			if got := time.Duration(b.worst.Load()); got < attempts*stall {
				t.Errorf("the worst pair took %v, want at least %v", got, attempts*stall)
			}
		})
	}
}

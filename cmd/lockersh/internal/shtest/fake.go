package shtest

import (
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// FakeServer starts a lock server, and returns the path of its socket. The server handles the
// protocol's greeting itself, and calls answer for all other requests. If answer returns nil, the
// server closes the connection.
func FakeServer(t *testing.T, answer func(transport.Request) []byte) string {
	t.Helper()
	ln, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	serve := func(c net.Conn) {
		defer c.Close()
		for r := transport.NewReader(c); ; {
			q, err := r.Next()
			if err != nil {
				return
			}
			var reply []byte
			switch q.Verb {
			case transport.VerbProto:
				reply = transport.AppendProto(nil, "fake")
			case transport.VerbVersion:
				reply = transport.AppendVersion(nil, "9.9", time.Now())
			default:
				reply = answer(q)
			}
			if reply == nil {
				return
			}
			_, _ = c.Write(reply)
		}
	}
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go serve(c)
		}
	}()
	return ln.Addr().String()
}

// Granted returns the answer that the requester holds its locks with fence 7.
func Granted(q transport.Request) []byte {
	return transport.Status{Owner: q.User, Locked: true, Locks: q.Locks, Fence: 7}.Append(nil, 2)
}

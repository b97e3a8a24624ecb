package main

import (
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/transport"
)

// After the grant, withoutAutounlock asks for the same hold again. It must retry, because the only
// server may be restarting. The fake server closes the connection at the first two tries.
func TestSecondRequestOutlastsARestart(t *testing.T) {
	ln, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	var asked atomic.Int64
	serve := func(c net.Conn) {
		defer c.Close()
		for r := transport.NewReader(c); ; {
			q, err := r.Next()
			if err != nil {
				return
			}
			answer := transport.Status{Owner: q.User, Locked: true, Locks: q.Locks, Fence: 7}.Append(nil, 2)
			switch q.Verb {
			case transport.VerbProto:
				answer = transport.AppendProto(nil, "fake")
			case transport.VerbVersion:
				answer = transport.AppendVersion(nil, "9.9", time.Now())
			case transport.VerbLock:
				if asked.Add(1) < 3 {
					return
				}
			}
			_, _ = c.Write(answer)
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
	s := &settings{}
	s.locker = client.Options{Hosts: []string{ln.Addr().String()}, Locks: []string{"x"}, Lease: 4 * time.Second, Autounlock: true, KeepOnClose: true}
	first, err := client.Adopt(s.locker, client.Grant{Locks: []string{"x"}, Fence: 7, ID: [16]byte{1}, Since: client.Clock()})
	if err != nil {
		t.Fatal(err)
	}
	second, err := withoutAutounlock(s, first)
	if err != nil {
		t.Fatal(err)
	}
	if err := second.Close(); err != nil {
		t.Error(err)
	}
}

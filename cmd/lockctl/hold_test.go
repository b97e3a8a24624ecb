package main

import (
	"bytes"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// lockServer grants every lock under a new fence. It refuses the first n requests to unlock, where
// n is the field refusals.
type lockServer struct {
	fence, refusals, unlocks atomic.Int64
}

func (s *lockServer) serve(c net.Conn) {
	defer c.Close()
	r := transport.NewReader(c)
	for {
		q, err := r.Next()
		if err != nil {
			return
		}
		var out []byte
		switch q.Verb {
		case transport.VerbProto:
			out = transport.AppendProto(nil, "test")
		case transport.VerbVersion: // part of the client's handshake
			out = transport.AppendVersion(nil, "2.0", time.Now())
		case transport.VerbPing:
			out = transport.AppendPong(nil)
		case transport.VerbLock:
			out = transport.Status{Owner: q.User, Locked: true, Locks: q.Locks, Fence: uint64(s.fence.Add(1))}.Append(nil, 2)
		case transport.VerbUnlock:
			var st transport.Status
			if s.unlocks.Add(1) <= s.refusals.Load() {
				st.Fault = &transport.Fault{Word: transport.WordRefused, Text: "the disk is full"}
			}
			out = st.Append(nil, 2)
		}
		if _, err := c.Write(out); err != nil {
			return
		}
	}
}

// lockctl hands its hold over to an order by asking for the hold again, without autounlock. If
// the lock was lost before, the server grants a new hold. lockctl must release the new hold, or
// tell the user how to end it.
func TestNewHoldOfALostLockIsReleased(t *testing.T) {
	for _, c := range []struct {
		name     string
		refusals int64
		want     string
	}{
		{"second try", 1, ""},
		{"never", 1 << 30, "the disk is full; it may stay held: run lockctl break --now --fence 2 backup\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer ln.Close()
			s := &lockServer{}
			s.refusals.Store(c.refusals)
			go func() {
				for {
					conn, err := ln.Accept()
					if err != nil {
						return
					}
					go s.serve(conn)
				}
			}()
			o := locker.Options{
				Hosts: []string{ln.Addr().String()}, Locks: []string{"backup"}, User: "order-1@h", Autounlock: true,
				HoldLimit: locker.NoLimit, NeedFence: true, KeepOnClose: true, ConnectTries: 1,
			}
			l, err := locker.Acquire(t.Context(), o)
			if err != nil {
				t.Fatal(err)
			}
			h := &heldLock{locker: l, options: o}
			if err := h.handOver(t.Context()); !errors.Is(err, errRefused) {
				t.Errorf("got error %v, want that the lock was lost", err)
			}
			var errs bytes.Buffer
			h.release(&program{errs: &errs})
			if got := errs.String(); !strings.HasSuffix(got, c.want) || c.want == "" && got != "" || strings.Count(got, "\n") > 1 {
				t.Errorf("got message %q, want %q at its end", got, c.want)
			}
			if n := s.unlocks.Load(); n < 2 {
				t.Errorf("got %d requests to unlock, want a retry", n)
			}
		})
	}
}

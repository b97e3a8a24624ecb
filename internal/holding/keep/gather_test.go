package keep

import (
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// An oldServer has one lock. Like a server of IPC::Locker, it knows a hold only by its owner.
type oldServer struct {
	mu    sync.Mutex
	owner string
}

func (s *oldServer) answer(q transport.Request) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case q.Verb == transport.VerbProto:
		return nil
	case q.Verb == transport.VerbVersion:
		return transport.AppendVersion(nil, "1.502", time.Now())
	case q.Verb == transport.VerbLock && s.owner == "":
		s.owner = q.User
	case q.Verb == transport.VerbUnlock && s.owner == q.User:
		s.owner = ""
	}
	return transport.Status{Owner: s.owner, Locked: s.owner == q.User, Locks: q.Locks}.Append(nil, 1)
}

func (s *oldServer) serve(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			for r := transport.NewReader(c); ; {
				q, err := r.Next()
				if err != nil {
					return
				}
				_, _ = c.Write(s.answer(q))
			}
		}()
	}
}

func TestEndOfGatheringLeavesTheJobItsLock(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	server := new(oldServer)
	go server.serve(ln)

	request := locker.Options{Hosts: []string{ln.Addr().String()}, Locks: []string{"x"}, User: "job", PID: os.Getpid()}
	call := CommandCall{Sleep: func(time.Duration) *Failure { return nil }}
	end, _ := call.gather(t.Context(), &request, time.Minute)
	l, err := locker.Acquire(t.Context(), request)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	end()
	server.mu.Lock()
	defer server.mu.Unlock()
	if server.owner != "job" {
		t.Errorf("the job runs, but the lock belongs to %q", server.owner)
	}
}

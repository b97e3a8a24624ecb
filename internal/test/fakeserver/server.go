// Package fakeserver is a lock server for the tests of a client, which can script its answers and its outages.
//
// It has exclusive locks only, one queue for each lock, and no hold limits or leases. It follows the protocol's
// description, and shares only the packages transport and internal/conn/streams with the real server.
package fakeserver

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/streams"
	"github.com/lockerd/lockerd/transport"
)

// Server is a lock server with a table in memory.
type Server struct {
	t     testing.TB
	ln    net.Listener
	proto int // version of the protocol: 1 as IPC::Locker, or 2

	mu        sync.Mutex
	conns     map[net.Conn]bool
	down      bool // close each new connection at once
	intercept func(q transport.Request, w io.Writer) bool
	seen      []transport.Request

	Table *Table

	Pings    atomic.Int64 // so far
	Accepted atomic.Int64 // connections so far
	Open     atomic.Int64 // connections and streams that are being served
	Mute     atomic.Bool  // do not answer PING and RENEW
	Carries  atomic.Bool  // can carry streams
}

// Start serves a UNIX socket until the test ends. proto is 1 for IPC::Locker, or 2. If shared is nil, the server has a table of its own.
func Start(t testing.TB, proto int, shared *Table) *Server {
	t.Helper()
	ln, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	return listen(t, ln, proto, shared)
}

func listen(t testing.TB, ln net.Listener, proto int, shared *Table) *Server {
	if shared == nil {
		shared = NewTable()
	}
	s := &Server{t: t, ln: ln, proto: proto, conns: map[net.Conn]bool{}, Table: shared}
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			s.Accepted.Add(1)
			s.mu.Lock()
			s.conns[c] = true
			down := s.down
			s.mu.Unlock()
			if down {
				c.Close()
				continue
			}
			wg.Go(func() {
				s.serve(c)
				s.mu.Lock()
				delete(s.conns, c)
				s.mu.Unlock()
			})
		}
	})
	t.Cleanup(func() {
		ln.Close()
		s.Cut()
		wg.Wait()
	})
	return s
}

// StopListening makes new connections fail.
func (s *Server) StopListening() { s.ln.Close() }

// Addr returns the path of the socket.
func (s *Server) Addr() string { return s.ln.Addr().String() }

// Cut closes all connections.
func (s *Server) Cut() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.Close()
	}
	clear(s.conns)
}

// Sockets returns how many connections are open. All streams of one connection count as one.
func (s *Server) Sockets() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// SetDown with true closes all connections, and each new one at once.
func (s *Server) SetDown(down bool) {
	s.mu.Lock()
	s.down = down
	s.mu.Unlock()
	if down {
		s.Cut()
	}
}

// SetIntercept lets i answer requests instead of the table. i returns true if it has answered.
func (s *Server) SetIntercept(i func(transport.Request, io.Writer) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.intercept = i
}

// Requests returns the requests with verb v that have arrived so far.
func (s *Server) Requests(v transport.Verb) []transport.Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.seen), func(q transport.Request) bool { return q.Verb != v })
}

// serve reads and answers the requests of a connection. A server of IPC::Locker skips lines
// that it does not know. A Server with proto 1 therefore drops the lines of proto 2 before it
// parses.
func (s *Server) serve(c net.Conn) {
	s.Open.Add(1)
	defer s.Open.Add(-1)
	defer c.Close()
	var src io.Reader = c
	if s.proto == 1 {
		src = oldReader(c)
	}
	var wmu sync.Mutex
	write := func(b []byte) {
		wmu.Lock()
		defer wmu.Unlock()
		_, _ = c.Write(b)
	}
	requests := make(chan transport.Request)
	carry := make(chan struct{})
	gone := make(chan struct{})
	quit := make(chan struct{})
	defer close(quit)
	go func() {
		defer close(gone)
		r := transport.NewReader(src)
		for {
			q, err := r.Next()
			if err != nil {
				return
			}
			if q.Streams && s.Carries.Load() {
				close(carry)
				<-quit
				return
			}
			s.mu.Lock()
			s.seen = append(s.seen, q)
			s.mu.Unlock()
			select {
			case requests <- q:
			case <-quit:
				return
			}
		}
	}()
	for {
		select {
		case q := <-requests:
			s.mu.Lock()
			i := s.intercept
			s.mu.Unlock()
			if i != nil {
				var b bytes.Buffer
				if i(q, &b) {
					write(b.Bytes())
					continue
				}
			}
			if q.Verb == transport.VerbEOF || !s.answer(q, write, requests, gone) {
				return
			}
		case <-carry:
			s.carry(c)
			return
		case <-gone:
			return
		}
	}
}

// carry serves the streams of a connection.
func (s *Server) carry(c net.Conn) {
	var serving sync.WaitGroup
	defer serving.Wait()
	_, _ = c.Write(transport.AppendStreams(nil))
	_ = streams.New(c, streams.Config{Unused: time.Minute, WriteTimeout: time.Minute, Accept: func(stream *streams.Stream) {
		serving.Go(func() { s.serve(stream) })
	}}).Run()
}

func (s *Server) answer(q transport.Request, write func([]byte), more chan transport.Request, gone chan struct{}) bool {
	t := s.Table
	t.mu.Lock()
	defer t.mu.Unlock()
	status := func() []byte {
		for _, l := range q.Locks {
			if h := t.holds[l]; h != nil {
				if h.owner == q.User {
					return transport.Status{Owner: q.User, Locked: true, Locks: []string{l}, Fence: h.fence}.Append(nil, s.proto)
				}
				return transport.Status{Owner: h.owner}.Append(nil, s.proto)
			}
		}
		return transport.Status{}.Append(nil, s.proto)
	}
	switch q.Verb {
	case transport.VerbProto:
		write(transport.AppendProto(nil, "fake"))
	case transport.VerbVersion:
		write(transport.AppendVersion(nil, "9.9", time.Unix(1, 0)))
	case transport.VerbPing:
		s.Pings.Add(1)
		if !s.Mute.Load() {
			write(transport.AppendPong(nil))
		}
	case transport.VerbStatus:
		write(status())
	case transport.VerbLock:
		return s.lock(q, write, status, more, gone)
	case transport.VerbUnlock:
		for _, l := range q.Locks {
			if h := t.holds[l]; h != nil && h.owner == q.User {
				if q.Fence != 0 && q.Fence != h.fence {
					write(transport.Status{Fault: &transport.Fault{Word: transport.WordLost}}.Append(nil, s.proto))
					return true
				}
				t.end(l)
			}
		}
		write(status())
	case transport.VerbBreak:
		for _, l := range q.Locks {
			if h := t.holds[l]; h != nil {
				write(transport.AppendBroke(nil, h.owner))
				t.lose(l, "broken", q.User)
			}
		}
		write(status())
	case transport.VerbRenew:
		if s.Mute.Load() {
			return true
		}
		for l, h := range t.holds {
			if h.fence == q.Fence && h.owner == q.User {
				h.tell, h.renewed = write, true
				write(transport.Status{Owner: q.User, Locked: true, Locks: []string{l}, Fence: h.fence}.Append(nil, 2))
				return true
			}
		}
		write(transport.Status{Fault: &transport.Fault{Word: transport.WordLost}}.Append(nil, 2))
	case transport.VerbCancel:
		write(transport.Status{Fault: &transport.Fault{Word: transport.WordCancelled}}.Append(nil, 2))
	case transport.VerbDeadPID:
		t.dead = append(t.dead, fmt.Sprintf("%s %d", q.DeadHost, q.DeadPID))
	case transport.VerbList:
		var b []byte
		for l, h := range t.holds {
			b = transport.AppendLock(b, l, h.owner)
		}
		write(transport.AppendListEnd(b))
	case transport.VerbHolds:
		var b []byte
		for l, h := range t.holds {
			b = transport.AppendHold(b, fmt.Appendf(nil, `{"lock":%q,"owner":%q,"fence":%d}`, l, h.owner, h.fence))
		}
		write(transport.AppendHoldsEnd(b))
	}
	return true
}

// lock answers a LOCK. The caller must have locked s.Table.mu. While the request waits, this
// method unlocks that mutex.
func (s *Server) lock(q transport.Request, write func([]byte), status func() []byte, more chan transport.Request, gone chan struct{}) bool {
	t := s.Table
	for _, l := range q.Locks {
		if h := t.holds[l]; h == nil || h.owner == q.User {
			t.grant(l, &waiter{owner: q.User, id: q.ID, tell: write})
			b := transport.Status{Owner: q.User, Locked: true, Locks: []string{l}, Fence: t.holds[l].fence}
			write(b.Append(nil, s.proto))
			return true
		}
	}
	if !q.Block {
		write(status())
		return true
	}
	l := q.Locks[0]
	w := &waiter{owner: q.User, id: q.ID, tell: write, mine: make(chan struct{})}
	place := slices.IndexFunc(t.queue[l], func(o *waiter) bool { return o.owner == w.owner && o.id == w.id })
	if place >= 0 {
		t.queue[l][place] = w // a repeated request keeps its place
	} else {
		t.queue[l] = append(t.queue[l], w)
		place = len(t.queue[l]) - 1
	}
	if s.proto == 1 {
		place = -1
	}
	write(transport.AppendWaiting(nil, t.holds[l].owner, place+1))
	t.mu.Unlock()
	defer t.mu.Lock()
	var limit <-chan time.Time
	if q.Wait > 0 {
		limit = time.After(q.Wait)
	}
	word := transport.WordCancelled
	select {
	case <-w.mine:
		b := transport.Status{Obtained: true, Owner: q.User, Locked: true, Locks: []string{l}, Fence: w.fence}
		write(b.Append(nil, s.proto))
		return true
	case <-limit:
		word = transport.WordTimeout
	case n := <-more:
		if n.Verb != transport.VerbCancel {
			s.t.Errorf("got %v while a LOCK waits, want only CANCEL", n.Verb)
		}
	case <-gone:
		// Keep the place in the queue: the client may ask again.
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.queue[l] = slices.DeleteFunc(t.queue[l], func(o *waiter) bool { return o == w })
	if h := t.holds[l]; h != nil && h.fence == w.fence && w.fence != 0 {
		t.end(l)
	}
	write(transport.Status{Fault: &transport.Fault{Word: word}}.Append(nil, s.proto))
	return true
}

// oldReader returns only those lines of c that IPC::Locker 1.502 knows.
func oldReader(c net.Conn) io.Reader {
	pr, pw := io.Pipe()
	go func() {
		known := []string{"user", "locks", "block", "timeout", "autounlock", "hostname", "pid", "LOCK", "UNLOCK", "BREAK_LOCK", "STATUS", "DEAD_PID", "LOCK_LIST", "VERSION", "RESTART", "EOF"}
		buf := make([]byte, 0, 4096)
		one := make([]byte, 4096)
		for {
			n, err := c.Read(one)
			buf = append(buf, one[:n]...)
			for {
				i := bytes.IndexByte(buf, '\n')
				if i < 0 {
					break
				}
				if words := bytes.Fields(buf[:i]); len(words) > 0 && slices.Contains(known, string(words[0])) {
					_, _ = pw.Write(buf[:i+1])
				}
				buf = buf[i+1:]
			}
			if err != nil {
				pw.CloseWithError(io.EOF)
				return
			}
		}
	}()
	return pr
}

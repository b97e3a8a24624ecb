package streams

import (
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// Stream is one of the connections that a [Conn] carries. Only one goroutine at a time may call
// Read, and only one may call Write. The other methods may be called at any time.
type Stream struct {
	c      *Conn
	number uint64

	sentEnd bool // guarded by c.mu

	mu            sync.Mutex
	in            []byte // bytes that have arrived; Read has already returned in[:taken]
	taken         int
	charged       int   // bytes that are counted in Config.Memory
	err           error // what Read returns after it has returned all bytes that have arrived
	closed        bool
	readDeadline  time.Time
	writeDeadline time.Time
	timer         *time.Timer   // signals ready at timerAt, or later
	timerAt       time.Time     // zero if the timer does not run
	ready         chan struct{} // signalled when Read must check in, err and readDeadline again
}

func (s *Stream) signal() {
	select {
	case s.ready <- struct{}{}:
	default:
	}
}

// Read implements net.Conn.
func (s *Stream) Read(p []byte) (int, error) {
	for {
		s.mu.Lock()
		if !s.readDeadline.IsZero() && !time.Now().Before(s.readDeadline) {
			s.mu.Unlock()
			return 0, os.ErrDeadlineExceeded
		}
		if n := copy(p, s.in[s.taken:]); n > 0 || len(p) == 0 {
			if s.taken += n; s.taken == len(s.in) {
				s.in, s.taken = s.in[:0], 0
				if cap(s.in) > 1024 { // free the buffer, because most streams are idle most of the time
					s.in = nil
				}
				s.charge(0)
			}
			s.mu.Unlock()
			return n, nil
		}
		err := s.err
		s.mu.Unlock()
		if err != nil {
			return 0, err
		}
		<-s.ready
	}
}

func (s *Stream) receive(b []byte) {
	s.mu.Lock()
	unread := len(s.in) - s.taken + len(b)
	if s.err == nil && (unread > maxUnread || !s.charge(unread)) {
		s.err = errOverrun
	}
	if s.err == nil {
		if s.taken > len(s.in)/2 {
			s.in, s.taken = s.in[:copy(s.in, s.in[s.taken:])], 0
		}
		s.in = append(s.in, b...)
	}
	s.mu.Unlock()
	s.signal()
}

// charge adjusts the stream's reservation in Config.Memory, given the number of unread bytes. The
// first freeRead bytes need no reservation. It returns false if that memory is not available. The
// caller holds mu.
func (s *Stream) charge(unread int) bool {
	n := max(unread-freeRead, 0)
	if n == s.charged || !s.c.Memory.Reserve(n-s.charged) {
		return n == s.charged
	}
	s.charged = n
	return true
}

func (s *Stream) receiveEnd() { s.fail(io.EOF) }

// fail ends the stream. Read returns the bytes that have arrived, and then err.
func (s *Stream) fail(err error) {
	s.mu.Lock()
	if s.err == nil {
		s.err = err
	}
	s.mu.Unlock()
	s.signal()
}

// HasEnded reports whether no more bytes can arrive: one side has closed the stream, too many
// bytes were unread, or the connection has ended.
func (s *Stream) HasEnded() bool { return s.Err() != nil }

// Err returns why the stream has ended, or nil.
func (s *Stream) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Write implements net.Conn. It returns when the bytes are queued. So most failures show only
// at the next Read.
func (s *Stream) Write(p []byte) (n int, err error) {
	s.mu.Lock()
	deadline := s.writeDeadline
	s.mu.Unlock()
	for n < len(p) {
		part := p[n:min(len(p), n+maxPart)]
		if err := s.c.send(s, part, deadline); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

// CloseWrite tells the other side that nothing more will come.
func (s *Stream) CloseWrite() error {
	s.c.sendEnd(s, false)
	return nil
}

// Close implements net.Conn.
func (s *Stream) Close() error {
	s.mu.Lock()
	over := s.closed
	s.closed, s.err, s.in, s.taken = true, net.ErrClosed, nil, 0
	s.charge(0)
	if s.timer != nil {
		s.timer.Stop()
	}
	s.mu.Unlock()
	if over {
		return net.ErrClosed
	}
	s.signal()
	s.c.sendEnd(s, true)
	return nil
}

// SetReadDeadline implements net.Conn. The deadline also applies to a Read that already waits.
func (s *Stream) SetReadDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.readDeadline = t
	switch {
	case t.IsZero() || s.closed:
		return nil
	case !time.Now().Before(t):
		s.signal()
	case s.timer == nil:
		s.timer, s.timerAt = time.AfterFunc(time.Until(t), s.wakeReader), t
	case s.timerAt.IsZero() || t.Before(s.timerAt): // otherwise wakeReader sets the timer again
		s.timer.Reset(time.Until(t))
		s.timerAt = t
	}
	return nil
}

// wakeReader is the timer's function. It wakes Read, which then checks its deadline. Most deadlines
// are postponed before they pass, so SetReadDeadline saves work by not resetting the timer for a
// later deadline. The timer then fires too early, and wakeReader sets it again.
func (s *Stream) wakeReader() {
	s.mu.Lock()
	s.timerAt = time.Time{}
	if left := time.Until(s.readDeadline); !s.readDeadline.IsZero() && left > 0 && !s.closed {
		s.timer.Reset(left)
		s.timerAt = s.readDeadline
	}
	s.mu.Unlock()
	s.signal()
}

// SetWriteDeadline implements net.Conn. The new deadline applies from the next Write on. A
// Write that already waits keeps the old one.
func (s *Stream) SetWriteDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writeDeadline = t
	return nil
}

// SetDeadline implements net.Conn.
func (s *Stream) SetDeadline(t time.Time) error {
	_ = s.SetWriteDeadline(t)
	return s.SetReadDeadline(t)
}

// NetConn returns the connection that carries the stream.
func (s *Stream) NetConn() net.Conn { return s.c.conn }

// LocalAddr implements net.Conn.
func (s *Stream) LocalAddr() net.Addr { return s.c.conn.LocalAddr() }

// RemoteAddr implements net.Conn.
func (s *Stream) RemoteAddr() net.Addr { return s.c.conn.RemoteAddr() }

package pidprobe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"
)

// ErrClosed is returned by a [Watcher] that has been closed, and by [Stream.Receive] after Close.
var ErrClosed = errors.New("the watcher or stream is closed")

// maxPending limits the unanswered questions of a [Stream].
const maxPending = 1 << 16

// ErrPending is returned when a [Stream] already has too many unanswered questions.
var ErrPending = errors.New("too many unanswered questions")

// Answer is a host's answer about a process.
type Answer struct {
	Host    string // as in the question
	PID     int32
	Verdict Verdict
}

// Stream sends many questions without waiting, and returns the answers as they arrive. Some
// answers may arrive late, or never. Only one goroutine may use a Stream, but any goroutine may
// call Close.
//
// A datagram counts as an answer only if it fits an unanswered question: it has the same pid
// and host, and comes from the address that was asked.
type Stream struct {
	c       *Client
	conn    *net.UDPConn
	addrs   map[string]netip.AddrPort // by host name; each host is resolved only once
	pending map[pendingKey]int        // how many copies of each question are unanswered
	waiting int                       // the sum of the counts in pending
	local   []Answer                  // answers about this host that Receive has not returned yet
	out, in []byte                    // buffers for datagrams
}

type pendingKey struct {
	from netip.AddrPort
	host string
	pid  int32
}

// Stream opens a socket for questions.
func (c *Client) Stream() (*Stream, error) {
	conn, err := net.ListenUDP("udp", nil)
	if err != nil {
		return nil, fmt.Errorf("cannot open a socket for questions: %w", err)
	}
	return &Stream{
		c:       c,
		conn:    conn,
		addrs:   make(map[string]netip.AddrPort),
		pending: make(map[pendingKey]int),
		in:      make([]byte, maxDatagram),
	}, nil
}

// Request asks the pidstat server on a host about a process. The server answers only if its verdict
// is one of those in want; old servers ignore want, and always answer. The error is [ErrPID],
// [ErrNoHost], [ErrPending], the context's error or a network error.
func (s *Stream) Request(ctx context.Context, host string, pid int32, want Flags) error {
	if pid < 1 {
		return ErrPID
	}
	if s.c.Local(host) {
		if v := Check(Process{PID: pid, Bare: true}); want.wants(v) {
			if len(s.local) >= maxPending {
				return ErrPending
			}
			s.local = append(s.local, Answer{host, pid, v})
		}
		return nil
	}
	to, ok := s.addrs[host]
	if !ok {
		addrs, err := s.c.resolve(ctx, host)
		if err != nil {
			return err
		}
		to = addrs[0]
		if net.ParseIP(host) == nil { // a leader asks ever new addresses, for months
			s.addrs[host] = to
		}
	}
	if s.waiting >= maxPending {
		return ErrPending
	}
	s.out = appendQuestion(s.out[:0], pid, host, want&AllAnswers, nil)
	if _, err := s.conn.WriteToUDPAddrPort(s.out, to); err != nil {
		return fmt.Errorf("cannot send a question to %s: %w", host, err)
	}
	s.pending[pendingKey{to, host, pid}]++
	s.waiting++
	return nil
}

// Receive waits for the next answer. The error is the context's, [ErrClosed] or one of the
// network.
func (s *Stream) Receive(ctx context.Context) (Answer, error) {
	if len(s.local) > 0 {
		a := s.local[0]
		s.local = s.local[1:]
		return a, nil
	}
	if err := s.conn.SetReadDeadline(time.Time{}); err != nil {
		return Answer{}, ErrClosed
	}
	interrupted := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(interrupted)
		_ = s.conn.SetReadDeadline(time.Unix(1, 0))
	})
	defer func() {
		if !stop() {
			<-interrupted // wait for the AfterFunc, so that its deadline cannot hit the next Receive
		}
	}()
	for {
		n, from, err := s.conn.ReadFromUDPAddrPort(s.in)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return Answer{}, ctx.Err()
		case errors.Is(err, net.ErrClosed):
			return Answer{}, ErrClosed
		case err != nil:
			return Answer{}, fmt.Errorf("cannot receive answers: %w", err)
		}
		a, ok := parseAnswer(s.in[:n])
		if !ok {
			continue
		}
		from = netip.AddrPortFrom(from.Addr().Unmap(), from.Port())
		key := pendingKey{from, string(a.host), a.pid}
		switch s.pending[key] {
		case 0:
			continue
		case 1:
			delete(s.pending, key)
		default:
			s.pending[key]--
		}
		s.waiting--
		return Answer{key.host, a.pid, a.verdict}, nil
	}
}

// Forget drops all questions that are not answered yet. Late answers to them are ignored.
func (s *Stream) Forget() {
	clear(s.pending)
	s.waiting = 0
}

// Pending returns the number of unanswered questions, plus the number of answers about this
// host that Receive has not returned yet.
func (s *Stream) Pending() int { return s.waiting + len(s.local) }

// Close closes the socket. A running Receive then returns [ErrClosed].
func (s *Stream) Close() error { return s.conn.Close() }

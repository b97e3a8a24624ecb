package clientport

import (
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/transport"
)

// reportAgain is the pause before a hangup is reported again, usually because there was no leader.
const reportAgain = time.Second

// isTied reports whether an orderly close of this connection would show that the sender of q has ended.
// Earlier clients make that promise for a hold's own connection. Later ones open ties: see keepTie.
func (s *session) isTied(q *transport.Request) bool {
	return s.cfg.HangupGrace > 0 && q.Tie != transport.Tie{} && tie.IsDirect(s.conn, q.Tie)
}

// closedByClient reports whether the client was the first to send a FIN. io.EOF does not prove
// that: a read also returns it after a TLS alert, or after a reset or timeout that a write has reported.
// Call it only once for a socket, because it clears the socket's error.
func closedByClient(conn net.Conn) (closed bool) {
	if c, ok := transport.Find[*carrier](conn); ok {
		return c.closedByClient()
	}
	tcp, ok := transport.Find[*net.TCPConn](conn)
	if !ok {
		return false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) { // fails if we have closed the socket
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		closed = err == nil && info.State == unix.BPF_TCP_CLOSE_WAIT // equals TCP_CLOSE_WAIT
		// An answer that crosses the FIN provokes a reset. Linux reports a reset as EPIPE only in that
		// state: see tcp_reset in net/ipv4/tcp_input.c.
		pending, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ERROR)
		closed = closed || err == nil && pending == int(unix.EPIPE)
	})
	return closed
}

// carrier is a connection with streams. It remembers how it has ended, because it is closed before
// the sessions of its streams can look.
type carrier struct {
	net.Conn

	mu     sync.Mutex
	sawFIN bool
}

func (c *carrier) NetConn() net.Conn { return c.Conn }

func (c *carrier) closedByClient() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sawFIN = c.sawFIN || closedByClient(c.Conn)
	return c.sawFIN
}

func (c *carrier) Close() error {
	c.closedByClient()
	return c.Conn.Close()
}

// abandoned returns the holds whose program has ended. The connection must still be open.
func (s *session) abandoned() (holds []*sessionHold) {
	for _, h := range s.held {
		if h.tied {
			holds = append(holds, h)
		}
	}
	ended := len(holds) > 0 && closedByClient(s.conn)
	if !ended {
		return nil
	}
	return holds
}

// reportHangup tells the cluster of an abandoned hold, and tries until the server stops. It leaves the
// hold to a node that watches its process, which also knows of anchors and of an exec.
func (s *session) reportHangup(h *sessionHold) {
	for len(s.node.Watchers(s.ctx, processOf(&h.request))) == 0 {
		_, err := s.node.Submit(s.ctx, fsm.HangUp{Ask: h.claim.Ask(), Grace: millis(s.cfg.HangupGrace)})
		if err == nil {
			return // an older format refuses the command, and keeps the hold
		}
		select {
		case <-time.After(reportAgain):
		case <-s.ctx.Done():
			return
		}
	}
}

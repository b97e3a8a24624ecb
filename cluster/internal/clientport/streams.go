package clientport

import (
	"time"

	"github.com/lockerd/lockerd/internal/conn/streams"
	"github.com/lockerd/lockerd/transport"
)

// carryStreams switches the connection to multiplexing (see package streams). A client asks for
// this with the line "streams", followed by VERSION. After the answer, each stream on the
// connection gets its own session. carryStreams returns when the connection has ended.
func (s *session) carryStreams() bool {
	s.out = transport.AppendStreams(s.out)
	if s.flush() != nil || !s.in.Empty() { // the client must wait for the answer before it sends frames
		return false
	}
	c := streams.New(&carrier{Conn: s.conn}, streams.Config{
		Accept: func(st *streams.Stream) { s.admit(st) },
		Unused: s.cfg.Idle, WriteTimeout: s.cfg.WriteTimeout, Memory: s.cfg.memory,
	})
	s.mu.Lock()
	s.carried = c
	_ = s.conn.SetReadDeadline(time.Time{}) // if it fails, the connection has ended
	if s.stopping {
		c.Drain()
	}
	s.mu.Unlock()
	err := c.Run()
	s.log.Debug("a connection with streams has ended", "client", s.conn.RemoteAddr(), "error", err)
	return false
}

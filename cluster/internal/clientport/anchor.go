package clientport

import (
	"errors"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/streams"
	"github.com/lockerd/lockerd/transport"
)

// anchor serves ANCHOR. After the answer, the connection carries no more requests. While the connection
// is open, the hold stays even if the holder's process has ended. The session ends with the anchor.
func (s *session) anchor(q *transport.Request) bool {
	if _, carried := s.conn.(*streams.Stream); carried || len(s.held) > 0 {
		return s.refuse(transport.Faultf(transport.WordBadRequest, "ANCHOR needs a connection of its own"))
	}
	if q.Instance != "" && q.Instance != s.node.Instance() {
		return s.refuse(transport.Faultf(transport.WordElsewhere, "the request is meant for another node"))
	}
	p := processOf(q)
	lift, err := s.node.Anchor(p, schema.Fence(q.Fence), s.endAnchor)
	if err != nil {
		for _, w := range s.node.Watchers(s.ctx, p) {
			s.out = transport.AppendWatcher(s.out, w)
		}
		return s.refuse(fault(err))
	}
	s.out = transport.AppendAnchored(s.out, q.Fence)
	s.hasAnchor = true
	access.Exempt(s.conn)
	if s.anchorInDoubt {
		defer s.settleAnchor(q)()
	}
	if s.flush() != nil || s.awaitAnchorEnd() {
		lift()
	}
	return false
}

// awaitAnchorEnd waits until the client sends something or hangs up, the hold ends, or this
// node stops. It reports whether the anchor must be lifted, that is, removed from its hold. If
// the node stops, it returns false: the processes continue to run, so their hold must stay.
func (s *session) awaitAnchorEnd() (mustLift bool) {
	for {
		if !s.in.Empty() {
			return true
		}
		err := s.in.Fill()
		s.mu.Lock()
		stopped := s.stopping || s.ctx.Err() != nil
		ended := s.anchorEnded
		s.mu.Unlock()
		switch {
		case stopped:
			return false
		case ended:
			return true
		case err != nil && !errors.Is(err, errWoken):
			return true
		}
	}
}

// endAnchor ends the session because its hold is over.
func (s *session) endAnchor() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.anchorEnded = true
	s.conn.SetReadDeadline(past)
}

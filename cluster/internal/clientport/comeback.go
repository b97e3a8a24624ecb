package clientport

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/streams"
)

const (
	// comebackTime is how long a waiter keeps its place after this node has closed its connection.
	comebackTime = 10 * time.Second

	// comebackEvery is the time between two looks at the notices. A closed connection has no read to interrupt.
	comebackEvery = 20 * time.Millisecond
)

// mayComeBack reports whether err means that this node has closed the connection, for example after the
// removal of a key, and whether the client can repeat its request.
func (s *session) mayComeBack(h *sessionHold, err error) bool {
	return errors.Is(err, net.ErrClosed) && s.proto >= 2 && h.request.ID != [16]byte{}
}

// dropGrant undoes a grant that cannot be reported, because the connection has ended with err. A client that
// may come back first gets time for that.
func (s *session) dropGrant(h *sessionHold, err error) {
	if s.mayComeBack(h, err) {
		s.awaitComeback(h, true)
		return
	}
	h.claim.Cancel()
	s.noteLost(h)
}

// streamError returns why a stream has ended. It is nil for any other connection.
func streamError(conn net.Conn) error {
	st, ok := conn.(*streams.Stream)
	if !ok {
		return nil
	}
	return st.Err()
}

// hangUpLater gives up an unanswered LOCK after comebackTime.
func (w *hangupWatch) hangUpLater() {
	t := time.AfterFunc(comebackTime, func() { w.cancel(errHungUp) })
	context.AfterFunc(w.ctx, func() { t.Stop() })
}

// awaitComeback keeps the request of h until the client has repeated it, here or at another node. If the
// client stays away, awaitComeback cancels the request. A grant waits only as long as for a probe, because
// it keeps the next waiter from the lock.
func (s *session) awaitComeback(h *sessionHold, granted bool) {
	t := time.NewTicker(comebackEvery)
	defer t.Stop()
	for left := comebackTime; left > 0 && s.ctx.Err() == nil; left -= comebackEvery {
		for _, n := range s.takeNotices() {
			if n.hold == h && n.event.Kind == schema.EventSuperseded {
				h.claim.Forget()
				return
			}
			granted = granted || n.hold == h && n.event.Kind == schema.EventGranted
		}
		if granted {
			left = min(left, probeTime(&h.request))
		} else if s.mustStop() {
			return // as for a waiter that was told to move: see notify
		}
		<-t.C
	}
	h.claim.Cancel()
	s.noteLost(h)
}

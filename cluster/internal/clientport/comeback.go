package clientport

import (
	"errors"
	"net"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

const (
	// comebackTime is how long a waiter keeps its place after this node has closed its connection.
	comebackTime = 10 * time.Second

	// comebackEvery is the time between two looks at the notices. A closed connection has no read to interrupt.
	comebackEvery = 20 * time.Millisecond
)

// mayComeBack reports whether a read has failed because this node has closed the connection, for example
// after the removal of a key, and whether the client can repeat its request.
func (s *session) mayComeBack(h *sessionHold, err error) bool {
	return errors.Is(err, net.ErrClosed) && s.proto >= 2 && h.request.ID != [16]byte{}
}

// awaitComeback keeps the request of h until the client has repeated it, here or at another node. If the
// client stays away, awaitComeback cancels the request. A grant waits only as long as for a probe, because
// it keeps the next waiter from the lock.
func (s *session) awaitComeback(h *sessionHold, granted bool) {
	t := time.NewTicker(comebackEvery)
	defer t.Stop()
	for left := comebackTime; left > 0 && s.ctx.Err() == nil; left -= comebackEvery {
		for _, n := range s.takeNotices() {
			if n.hold == h && n.event.Kind == fsm.EventSuperseded {
				h.claim.Forget()
				return
			}
			granted = granted || n.hold == h && n.event.Kind == fsm.EventGranted
		}
		if granted {
			left = min(left, probeTime(&h.request))
		} else if s.mustStop() {
			return // as for a waiter that was told to move: see notify
		}
		<-t.C
	}
	h.claim.Cancel()
}

package uplink

import (
	"context"
	"encoding/binary"
	"net"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/outbox"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

// Pings are sent at multiples of pingGrid on the wall clock. If the hosts' clocks agree, a server then
// wakes once for many pings. Waking costs it more than answering.
const pingGrid = 50 * time.Millisecond

// Rest is shared by all links of a node, so that new work wakes them all.
type Rest struct {
	links     func() []*Link
	begun     atomic.Bool  // some link may be resting
	questions atomic.Int64 // questions to servers that are not answered yet
}

// NewRest returns the rest of a node. The function links returns all its links.
func NewRest(links func() []*Link) *Rest { return &Rest{links: links} }

// begin reports whether a link may rest now: the node is idle, and waits for no answer.
func (r *Rest) begin(idle func() bool) bool {
	if r.questions.Load() > 0 || !idle() {
		return false
	}
	// Work may arrive right now, so set the flag and then check again. The second check sees any
	// work that came earlier. Later work calls End, which finds the flag set.
	r.begun.Store(true)
	return r.questions.Load() == 0 && idle()
}

// End ends the rest, if there is one: each link sends a ping now, and then one a second.
func (r *Rest) End() {
	if r.begun.Swap(false) {
		for _, l := range r.links() {
			life.Signal(l.restOver)
		}
	}
}

// pingLoop sends pings to the server until ctx ends.
func (l *Link) pingLoop(ctx context.Context, conn net.Conn, out *outbox.Outbox) {
	t := time.NewTimer(0)
	defer t.Stop()
	rests := false
	for {
		interval, was := peerwire.PingInterval, rests
		if rests = l.decideRest(); rests {
			interval = peerwire.RestInterval
		}
		l.sendPing(out)
		if rests != was {
			l.extendDeadline(conn) // a resting link has a longer timeout; other pings must not move the deadline
		}
		t.Reset(interval - time.Duration(time.Now().UnixNano())%pingGrid)
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		case <-l.restOver:
		}
	}
}

// decideRest decides whether this node rests, and returns the decision.
func (l *Link) decideRest() bool {
	may := l.rest.begin(l.owner.Idle)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rests = may
	return may
}

// extendDeadline sets the time at which the connection fails if no frame has come.
func (l *Link) extendDeadline(conn net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	timeout := peerwire.PingTimeout
	if l.rests {
		timeout += peerwire.RestInterval
	}
	_ = conn.SetReadDeadline(time.Now().Add(timeout)) // if it fails, the connection has ended
}

func (l *Link) sendPing(out *outbox.Outbox) {
	inc, flags := l.owner.PingState()
	l.mu.Lock()
	rests := l.rests
	l.pinged = inc
	l.mu.Unlock()
	b := binary.AppendUvarint(nil, uint64(inc))
	if rests {
		flags |= peerwire.PingRests
	}
	if flags != 0 {
		b = append(b, flags)
	}
	out.Send(peerwire.FramePing, b)
}

// Introduce sends a ping now if the server does not know this node's incarnation yet. A leader passes
// over the waiters of such a node, and sends it no events for its clients.
func (l *Link) Introduce() {
	inc, _ := l.owner.PingState()
	l.mu.Lock()
	out, known := l.out, l.pinged == inc
	l.mu.Unlock()
	if out != nil && !known {
		l.sendPing(out)
	}
}

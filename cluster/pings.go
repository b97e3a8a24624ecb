package cluster

import (
	"context"
	"encoding/binary"
	"net"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/outbox"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
)

// Each node sends a ping to every server once a second, and every server answers. This shows
// both sides that the other one is alive. With thousands of agents, the pings would keep the
// servers busy. So an agent that has nothing to do rests: it announces the rest in a ping, and
// then sends pings only every restInterval. The agent stops resting at the next request, order or lock
// that concerns it.

const (
	pingInterval = time.Second
	pingTimeout  = 5 * time.Second // the link is closed if no frame comes for this time
	restInterval = 15 * time.Second
)

// Flags in a ping, after the incarnation.
const (
	pingLowDisk = 1 << iota // the node's disk is nearly full
	pingRests               // the next ping comes after restInterval
)

// pingLoop sends pings to the server until ctx ends.
func (l *link) pingLoop(ctx context.Context, conn net.Conn, out *outbox.Outbox) {
	t := time.NewTimer(0)
	defer t.Stop()
	rests := false
	for {
		interval, was := pingInterval, rests
		if rests = l.decideRest(); rests {
			interval = restInterval
		}
		l.sendPing(out)
		if rests != was {
			l.extendDeadline(conn) // a resting link has a longer timeout; other pings must not move the deadline
		}
		t.Reset(interval)
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		case <-l.restOver:
		}
	}
}

// decideRest decides whether this node rests, and returns the decision.
func (l *link) decideRest() bool {
	l.mu.Lock()
	may := l.mayRest
	l.mu.Unlock()
	if may = may && l.node.idle(); may {
		// Work may arrive right now, so set Node.rests and then check again. The second check sees any
		// work that came earlier. Later work calls Node.endRest, which finds the flag set.
		l.node.rests.Store(true)
		may = l.node.idle()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rests = may
	return may
}

// endRest ends this node's rest, if it rests: each link sends a ping now, and then one a second.
func (n *Node) endRest() {
	if !n.rests.Swap(false) {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range n.links {
		signal(l.restOver)
	}
}

// idle reports whether this is an agent with nothing to do: its clients and host have no holds
// or waiters, it waits for no answer, and has no part in an order.
func (n *Node) idle() bool {
	return n.cfg.Agent && n.openQuestions.Load() == 0 && n.pending.Idle() && n.liveness.Idle() && n.orders.None()
}

// extendDeadline sets the time at which the connection fails if no frame has come.
func (l *link) extendDeadline(conn net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	timeout := pingTimeout
	if l.rests {
		timeout += restInterval
	}
	_ = conn.SetReadDeadline(time.Now().Add(timeout)) // if it fails, the connection has ended
}

func (l *link) sendPing(out *outbox.Outbox) {
	l.mu.Lock()
	rests := l.rests
	l.mu.Unlock()
	b := binary.AppendUvarint(nil, uint64(l.node.pending.Incarnation()))
	flags := byte(0)
	if l.node.space.IsLow() {
		flags |= pingLowDisk
	}
	if rests {
		flags |= pingRests
	}
	if flags != 0 {
		b = append(b, flags)
	}
	out.Send(peerwire.FramePing, b)
}

// handlePing notes what another node's ping says, and answers it.
func (p *peer) handlePing(b []byte) error {
	inc, rest, err := peerwire.Uvarint(b)
	if err != nil {
		return err
	}
	flags := byte(0)
	if len(rest) > 0 {
		flags = rest[0]
	}
	p.lowDisk.Store(flags&pingLowDisk != 0)
	p.rests.Store(flags&pingRests != 0)
	p.node.peers.noteConnected(p, fsm.Incarnation(inc))
	p.out.Send(peerwire.FramePong, p.node.ownReport().Append(nil, time.Now()))
	return nil
}

// maxSilence returns how long the other node may be silent before its connection is closed.
func (p *peer) maxSilence() time.Duration {
	if p.rests.Load() {
		return restInterval + peerSilence
	}
	return peerSilence
}

package cluster

import (
	"errors"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/sockstate"
	"github.com/lockerd/lockerd/transport"
)

// A connection between nodes ends when the other node is silent. But a new connection costs a handshake, repeated
// commands and a comparison. If a busy node counted as silent, that work would make it busier, and it would
// never recover. So a read that times out first looks for evidence that one of the two nodes is only busy.

const (
	// If an agent's ping is late by busyAfter, the agent or this server is busy. That counts for busyFor.
	busyAfter = 250 * time.Millisecond
	busyFor   = 20 * time.Second

	// All agents count as busy if one in rushShare nodes, and at least minRush, are late within a pingInterval.
	rushShare = 20
	minRush   = 8

	// busySilence replaces peerSilence for a busy agent, as long as its kernel answers.
	busySilence = 15 * time.Second
)

// notePing notes whether a ping is late, and when the next one is due. The first is due with the connection.
func (p *peer) notePing(now time.Time) {
	if now.Sub(p.pingDue) > busyAfter {
		p.lastLate = now
		p.set.noteLate(now)
	}
	p.pingDue = now.Add(pingInterval)
	if p.rests.Load() {
		p.pingDue = now.Add(restInterval)
	}
}

// rush notices load that hits many hosts at once, as when cron starts their jobs. Such load can stop an agent
// before any of its own pings has come late. peers.mu guards it.
type rush struct {
	since time.Time
	late  int       // the late pings since then
	seen  time.Time // when they last were enough
}

func (ps *peers) noteLate(now time.Time) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	r := &ps.rush
	if now.Sub(r.since) >= pingInterval {
		r.since, r.late = now, 0
	}
	r.late++
	if r.late >= max(minRush, len(ps.all)/rushShare) {
		r.seen = now
	}
}

func (ps *peers) lastRush() time.Time {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.rush.seen
}

// patientReader reads from another node. The caller sets the connection's deadlines.
type patientReader struct {
	conn net.Conn
	// probeBusy, if not nil, is called after each timeout. If it returns true, the read goes on for pingInterval.
	probeBusy func() bool
}

func (r patientReader) Read(b []byte) (int, error) {
	for {
		n, err := r.conn.Read(b)
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		goesOn := hasUnread(r.conn) || r.probeBusy != nil && r.probeBusy()
		if !goesOn {
			return 0, err
		}
		err = r.conn.SetReadDeadline(time.Now().Add(pingInterval))
		if err != nil {
			return 0, err
		}
	}
}

// hasUnread reports whether this node is the busy one: after a deadline, Go does not look at the socket.
// If the other node has given the connection up, its last requests are out of date, and do not count.
func hasUnread(conn net.Conn) bool {
	readable, _ := sockstate.Poll(conn, unix.POLLIN)
	ended, _ := sockstate.Poll(conn, unix.POLLRDHUP)
	return readable && !ended
}

// probeBusy reports whether to wait longer for a silent node. If so, it sends a pong, which the node's kernel must
// acknowledge before the next call. So a busy host that vanishes counts as connected for only one more second.
// The pong also keeps the node from ending the connection for lack of answers to pings that it has not sent.
func (p *peer) probeBusy() bool {
	heard := p.began.Add(time.Duration(p.heard.Load()))
	unanswered := p.probed.After(heard) && transport.Silence(p.conn) > time.Since(p.probed)+kernelTick
	busy := p.hello.Agent && min(heard.Sub(p.lastLate), heard.Sub(p.set.lastRush())) < busyFor
	if !busy || unanswered || time.Since(heard) >= busySilence {
		return false
	}
	p.setSilent(true)
	p.probed = time.Now()
	p.sendPong(p.probed)
	return true
}

// setSilent notes that a busy agent has fallen silent, or has spoken again.
func (p *peer) setSilent(silent bool) {
	if p.silent.Load() == silent {
		return
	}
	p.set.mu.Lock()
	defer p.set.mu.Unlock()
	p.silent.Store(silent)
	p.set.silences++
}

// heardPlaces is like places, but without the silent agents: they would not report the end of a process.
func (ps *peers) heardPlaces() (list []liveness.Place) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		if !p.silent.Load() {
			list = append(list, p.hello.Place)
		}
	}
	return list
}

// kernelTick is more than the error of transport.Silence, which counts in ticks of up to 10 ms.
const kernelTick = 50 * time.Millisecond

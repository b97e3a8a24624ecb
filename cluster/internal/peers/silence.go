package peers

import (
	"time"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// handlePing notes what another node's ping says, and answers it.
func (p *Peer) handlePing(b []byte) error {
	inc, rest, err := peerwire.Uvarint(b)
	if err != nil {
		return err
	}
	flags := byte(0)
	if len(rest) > 0 {
		flags = rest[0]
	}
	p.lowDisk.Store(flags&peerwire.PingLowDisk != 0)
	p.crowded.Store(flags&peerwire.PingCrowded != 0)
	p.rests.Store(flags&peerwire.PingRests != 0)
	if flags&peerwire.PingHangs != 0 {
		p.set.noteUnusable(p)
	} else {
		p.set.noteConnected(p, schema.Incarnation(inc))
	}
	now := time.Now()
	p.notePing(now)
	if p.Hello.Agent && !p.pongs.due(now, inc, flags) {
		return nil
	}
	p.sendPong(now)
	return nil
}

func (p *Peer) sendPong(now time.Time) {
	p.set.mark(p)
	p.out.Send(peerwire.FramePong, p.owner.OwnReport().Append(make([]byte, 0, peerwire.UsualSize), now))
}

// pongs halves a server's answers to a busy agent, because a write costs more than all the rest of a
// ping. The agent waits for peerwire.PingTimeout, so it still bears a longer delay than the server does with peerwire.MaxSilence.
type pongs struct {
	lastPing time.Time
	inc      uint64
	flags    byte
	skipped  bool // the last ping got no answer
}

// due reports whether a ping gets an answer. Only a ping in the usual rhythm, and without news, may go without.
func (s *pongs) due(now time.Time, inc uint64, flags byte) bool {
	gap := now.Sub(s.lastPing)
	usual := gap > peerwire.PingInterval/2 && gap < peerwire.PingInterval*3/2 && inc == s.inc && flags == s.flags && flags&peerwire.PingRests == 0
	*s = pongs{lastPing: now, inc: inc, flags: flags, skipped: usual && !s.skipped}
	return !s.skipped
}

// maxSilence returns how long the other node may be silent before its connection is closed.
func (p *Peer) maxSilence() time.Duration {
	if p.rests.Load() {
		return peerwire.RestInterval + peerwire.MaxSilence
	}
	return peerwire.MaxSilence
}

// A connection between nodes ends when the other node is silent. But a new connection costs a handshake, repeated
// commands and a comparison. If a busy node counted as silent, that work would make it busier, and it would
// never recover. So a read that times out first looks for evidence that one of the two nodes is only busy.

const (
	// If an agent's ping is late by busyAfter, the agent or this server is busy. That counts for busyFor.
	busyAfter = 250 * time.Millisecond
	busyFor   = 20 * time.Second

	// All agents count as busy if one in rushShare nodes, and at least minRush, are late within a peerwire.PingInterval.
	rushShare = 20
	minRush   = 8

	// busySilence replaces peerwire.MaxSilence for a busy agent, as long as its kernel answers.
	busySilence = 15 * time.Second
)

// notePing notes whether a ping is late, and when the next one is due. The first is due with the connection.
func (p *Peer) notePing(now time.Time) {
	if now.Sub(p.pingDue) > busyAfter {
		p.lastLate = now
		p.set.noteLate(now)
	}
	p.pingDue = now.Add(peerwire.PingInterval)
	if p.rests.Load() {
		p.pingDue = now.Add(peerwire.RestInterval)
	}
}

// rush notices load that hits many hosts at once, as when cron starts their jobs. Such load can stop an agent
// before any of its own pings has come late. Set.mu guards it.
type rush struct {
	since time.Time
	late  int       // the late pings since then
	seen  time.Time // when they last were enough
}

func (ps *Set) noteLate(now time.Time) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	r := &ps.rush
	if now.Sub(r.since) >= peerwire.PingInterval {
		r.since, r.late = now, 0
	}
	r.late++
	if r.late >= max(minRush, len(ps.all)/rushShare) {
		r.seen = now
	}
}

func (ps *Set) lastRush() time.Time {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.rush.seen
}

// probeBusy reports whether to wait longer for a silent node. If so, it sends a pong, which the node's kernel must
// acknowledge before the next call. So a busy host that vanishes counts as connected for only one more second.
// The pong also keeps the node from ending the connection for lack of answers to pings that it has not sent.
func (p *Peer) probeBusy() bool {
	heard := p.Began.Add(time.Duration(p.heard.Load()))
	unanswered := p.probed.After(heard) && transport.Silence(p.Conn) > time.Since(p.probed)+kernelTick
	busy := p.Hello.Agent && min(heard.Sub(p.lastLate), heard.Sub(p.set.lastRush())) < busyFor
	if !busy || unanswered || time.Since(heard) >= busySilence {
		return false
	}
	p.setSilent(true)
	p.probed = time.Now()
	p.sendPong(p.probed)
	return true
}

// setSilent notes that a busy agent has fallen silent, or has spoken again.
func (p *Peer) setSilent(silent bool) {
	if p.silent.Load() == silent {
		return
	}
	p.set.mu.Lock()
	defer p.set.mu.Unlock()
	p.silent.Store(silent)
	p.set.silences++
}

// HeardPlaces is like Places, but without the silent agents: they would not report the end of a process.
func (ps *Set) HeardPlaces() (list []liveness.Place) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		if !p.silent.Load() {
			list = append(list, p.Hello.Place)
		}
	}
	return list
}

// kernelTick is more than the error of transport.Silence, which counts in ticks of up to 10 ms.
const kernelTick = 50 * time.Millisecond

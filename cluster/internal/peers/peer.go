package peers

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/outbox"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pidwatch"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// Max is the largest number of connections from other nodes, mostly agents.
const Max = 20_000

// Owner is what a peer needs from its server.
type Owner interface {
	// Admit answers a node's hello. If the node is refused, the welcome has an Error.
	Admit(conn net.Conn, hello peerwire.Hello) peerwire.Welcome
	// MayPropose returns an access.Denied for a command that p may not give. It blocks like Propose.
	MayPropose(p *Peer, c schema.Command) error
	// Propose is propose.Proposer.EnqueueEncoded of the present term. Without a term, it calls done with an error.
	// It blocks while a term begins.
	Propose(p schema.Proposal, encoded []byte, done func(schema.Result, error))
	// Asked makes the server answer a question of p. It does not block.
	Asked(p *Peer, id uint64, method byte, payload []byte)
	// OwnReport returns the health of the server, for a pong.
	OwnReport() health.Report
	// KnownLeader returns the leader that the server follows, or the zero value.
	KnownLeader() peerwire.Leader
	// WatchSource returns the source for the watches of other nodes.
	WatchSource() pidwatch.Source
}

// Peer is this server's end of a connection from another node. That node's end is a link.
type Peer struct {
	// These never change once the peer is in its set.
	Conn    net.Conn // for its addresses and credentials; only this package reads and writes it
	Hello   peerwire.Hello
	Began   time.Time
	Watches *pidwatch.Channel

	owner Owner
	set   *Set
	out   *outbox.Outbox
	inc   schema.Incarnation // the other node's latest incarnation; guarded by Set.mu
	gone  chan struct{}      // closed when the connection has ended
	heard atomic.Int64       // the time of the last frame, in nanoseconds since began

	silent atomic.Bool // the connection lasts only because of probeBusy

	// Only the goroutine that reads conn uses these.
	pongs    pongs
	pingDue  time.Time // see notePing
	lastLate time.Time // when a ping last came late
	probed   time.Time // see probeBusy

	marks   marks
	stopped bool // the agent has said goodbye; guarded by Set.mu

	lowDisk atomic.Bool // the node reports that its disk is nearly full
	crowded atomic.Bool // the node reports that it is near one of its own limits
	rests   atomic.Bool // the node reports that it rests: see package uplink

	mu      sync.Mutex
	lastID  uint64
	queries map[uint64]chan []byte // queries that are not answered yet
}

func newPeer(owner Owner, set *Set, conn net.Conn) *Peer {
	out := outbox.New(conn)
	watches := pidwatch.NewChannel(func(b []byte) { out.Send(peerwire.FrameWatch, b) }, owner.WatchSource())
	return &Peer{
		owner: owner, set: set, Conn: conn, out: out, Watches: watches, Began: time.Now(),
		pingDue: time.Now(), gone: make(chan struct{}), queries: make(map[uint64]chan []byte),
	}
}

// Serve serves one connection until it fails or ctx ends, and then closes it. It logs and returns the reason.
func (ps *Set) Serve(ctx context.Context, owner Owner, conn net.Conn, log hclog.Logger) error {
	defer func() { _ = conn.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	p := newPeer(owner, ps, conn)
	r := bufio.NewReader(peerwire.PatientReader{Conn: conn, ProbeBusy: p.probeBusy})
	defer close(p.gone)
	defer p.Watches.Close()
	if err := p.handshake(r); err != nil {
		log.Debug("connection of another node refused", "remote", conn.RemoteAddr(), "error", err)
		return err
	}
	if err := ps.add(p); err != nil {
		log.Warn("connection of another node refused", "remote", conn.RemoteAddr(), "error", err)
		return err
	}
	defer ps.remove(p)
	var writer sync.WaitGroup
	writer.Go(p.out.Run)
	defer writer.Wait()
	defer p.out.Close()
	p.tellLeader()

	var buf []byte
	for {
		if !peerwire.HasFrame(r) {
			err := conn.SetReadDeadline(time.Now().Add(p.maxSilence()))
			if err != nil {
				return err
			}
		}
		kind, b, err := transport.ReadFrame(r, buf, peerwire.MaxRequest)
		if err == nil {
			err = p.handle(kind, b)
		}
		if err != nil {
			if !errors.Is(err, net.ErrClosed) {
				log.Debug("connection of another node ended", "peer", p.Hello.Name, "error", err)
			}
			if errors.Is(err, os.ErrDeadlineExceeded) {
				_ = conn.Close() // unblocks the writer, in case the silent node has stopped reading
			}
			return err
		}
		buf = b[:0]
		if cap(buf) > outbox.KeepBuffer {
			buf = nil
		}
	}
}

// tellLeader names the leader to a new peer. The broadcast of a change may overtake that message, and the
// node believes the last one.
func (p *Peer) tellLeader() {
	for current := false; !current; {
		leader := p.owner.KnownLeader()
		p.out.Send(peerwire.FrameLeader, peerwire.MustJSON(leader))
		current = leader == p.owner.KnownLeader()
	}
}

// handshake reads the other node's hello, and answers with a welcome. It returns an error if
// this server refuses the connection.
func (p *Peer) handshake(r *bufio.Reader) error {
	if err := p.Conn.SetDeadline(time.Now().Add(peerwire.GreetTimeout)); err != nil {
		return err
	}
	kind, b, err := transport.ReadFrame(r, nil, peerwire.MaxHello)
	if err != nil {
		return err
	}
	if kind != peerwire.FrameHello || json.Unmarshal(b, &p.Hello) != nil {
		return peerwire.ErrGarbage
	}
	w := p.owner.Admit(p.Conn, p.Hello)
	if _, err := p.Conn.Write(transport.AppendFrame(nil, peerwire.FrameWelcome, peerwire.MustJSON(w))); err != nil {
		return err
	}
	if w.Error != "" {
		return errors.New(w.Error)
	}
	return p.Conn.SetDeadline(time.Time{})
}

func (p *Peer) handle(kind byte, b []byte) error {
	p.heard.Store(int64(time.Since(p.Began)))
	p.setSilent(false)
	switch kind {
	case peerwire.FramePing:
		return p.handlePing(b)
	case peerwire.FramePropose:
		for len(b) > 0 {
			prop, rest, err := schema.DecodeProposal(b)
			if err != nil {
				return fmt.Errorf("%w: %w", peerwire.ErrGarbage, err)
			}
			p.submit(prop, bytes.Clone(b[:len(b)-len(rest)]))
			b = rest
		}
	case peerwire.FrameAsk:
		id, b, err := peerwire.Uvarint(b)
		if err != nil || len(b) == 0 {
			return peerwire.ErrGarbage
		}
		p.owner.Asked(p, id, b[0], bytes.Clone(b[1:]))
	case peerwire.FrameWatch:
		return p.Watches.Handle(b)
	case peerwire.FrameQueryReply:
		return p.handleQueryReply(b)
	}
	return nil
}

// submit queues a peer's command for the log. If this node does not lead, or cannot commit the command,
// submit bounces it, and the other node sends it again. The parameter encoded is prop as it came over
// the wire.
func (p *Peer) submit(prop schema.Proposal, encoded []byte) {
	p.set.noteConnected(p, prop.Ask.Node)
	ask := prop.Ask
	done := func(res schema.Result, err error) {
		if err != nil {
			p.out.Send(peerwire.FrameBounced, nil)
			return
		}
		p.out.Send(peerwire.FrameResults, peerwire.AppendAnswer(make([]byte, 0, peerwire.UsualSize), ask, res))
	}
	err := p.owner.MayPropose(p, prop.Command)
	switch {
	case err == nil:
		p.owner.Propose(prop, encoded, done)
	case access.IsDenied(err):
		done(schema.Result{Code: schema.Refused, Reason: err.Error()}, nil)
	default:
		done(schema.Result{}, err)
	}
}

// Send queues a frame for the other node. It does not block.
func (p *Peer) Send(kind byte, payload []byte) { p.out.Send(kind, payload) }

// HasLowDisk reports whether the node's last ping said that its disk is nearly full.
func (p *Peer) HasLowDisk() bool { return p.lowDisk.Load() }

// Rests reports whether the node's last ping announced a rest.
func (p *Peer) Rests() bool { return p.rests.Load() }

package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/outbox"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

const (
	// The first byte of each connection to the peer port says what the connection is for: Raft
	// (HeaderRaft), the protocol between nodes (HeaderPeer), or a proof (headerProof).
	HeaderRaft = 'R'
	HeaderPeer = 'N'

	headerProof = 'P' // the first byte of a connection for access.ServeProofs

	// maxPeers is the largest number of connections from other nodes, mostly agents.
	maxPeers = 20_000

	// peerSilence is how long a peer may send nothing before its connection is closed. Nodes send a
	// ping every second, unless they rest (see pings.go). Closing the connection drops requests that
	// are stuck in the network. The limit is short, so that such a request cannot arrive after its
	// client has retried at another node.
	peerSilence = 3 * time.Second

	// maxPeerRequest is the largest size of a frame from a peer, in bytes.
	maxPeerRequest = 16 << 20
)

// peers is the set of connections that other nodes have opened to this server. It tracks which
// incarnations are connected, and sends each event of the table to the nodes that need it.
type peers struct {
	mu            sync.Mutex
	all           map[*peer]struct{}
	byIncarnation map[fsm.Incarnation]*peer
	byPlace       map[string][]*peer            // the peers that may watch a process, by its liveness.KeyOf
	lastContact   map[fsm.Incarnation]time.Time // when this server last heard from each incarnation
	latest        map[string]fsm.Incarnation    // the latest incarnation of each connected node, by node id
	changed       chan struct{}                 // signalled when an incarnation connects or disconnects
	losses        int                           // how many connections have ended
	closed        bool
}

func newPeers() *peers {
	return &peers{
		all:           make(map[*peer]struct{}),
		byIncarnation: make(map[fsm.Incarnation]*peer),
		byPlace:       make(map[string][]*peer),
		lastContact:   make(map[fsm.Incarnation]time.Time),
		latest:        make(map[string]fsm.Incarnation),
		changed:       make(chan struct{}, 1),
	}
}

// peer is this server's end of a connection from another node. That node's end is a link.
type peer struct {
	node  *Node
	conn  net.Conn
	out   *outbox.Outbox
	hello peerwire.Hello
	inc   fsm.Incarnation // the other node's latest incarnation; guarded by peers.mu
	gone  chan struct{}   // closed when the connection has ended

	lowDisk atomic.Bool // the node reports that its disk is nearly full
	rests   atomic.Bool // the node reports that it rests: see pings.go

	mu      sync.Mutex
	lastID  uint64
	queries map[uint64]chan []byte // queries that are not answered yet
}

func newPeer(n *Node, conn net.Conn) *peer {
	return &peer{
		node: n, conn: conn, out: outbox.New(conn),
		gone: make(chan struct{}), queries: make(map[uint64]chan []byte),
	}
}

func (ps *peers) add(p *peer) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.closed {
		return clientport.ErrClosed
	}
	if len(ps.all) >= maxPeers {
		return fmt.Errorf("%d nodes are connected, which is the maximum", maxPeers)
	}
	ps.all[p] = struct{}{}
	for _, key := range p.hello.Place.Keys() {
		ps.byPlace[key] = append(ps.byPlace[key], p)
	}
	return nil
}

func (ps *peers) remove(p *peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	delete(ps.all, p)
	ps.losses++
	for _, key := range p.hello.Place.Keys() {
		ps.byPlace[key] = slices.DeleteFunc(ps.byPlace[key], func(q *peer) bool { return q == p })
		if len(ps.byPlace[key]) == 0 {
			delete(ps.byPlace, key)
		}
	}
	if ps.byIncarnation[p.inc] == p && ps.latest[p.hello.ID] == p.inc {
		delete(ps.latest, p.hello.ID)
	}
	ps.noteDisconnected(p, p.inc)
}

// noteDisconnected records that inc is no longer connected through p. The caller holds ps.mu.
func (ps *peers) noteDisconnected(p *peer, inc fsm.Incarnation) {
	if p != nil && ps.byIncarnation[inc] == p {
		delete(ps.byIncarnation, inc)
		if p.rests.Load() {
			ps.lastContact[inc] = time.Now() // not the time of its last ping, which may be restInterval ago
		}
		ps.signalChange()
	}
}

func (ps *peers) signalChange() { signal(ps.changed) }

// noteConnected records that inc is connected through p.
func (ps *peers) noteConnected(p *peer, inc fsm.Incarnation) {
	if inc == 0 {
		return
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p.inc != inc {
		ps.noteDisconnected(p, p.inc)
		p.inc = inc
		// The node has a new incarnation, so mark the old one as disconnected now. It could take
		// much longer for this server to notice that the old connection has ended.
		if old := ps.latest[p.hello.ID]; old < inc {
			ps.latest[p.hello.ID] = inc
			ps.noteDisconnected(ps.byIncarnation[old], old)
		}
	}
	if ps.byIncarnation[inc] == nil {
		ps.signalChange()
	}
	ps.byIncarnation[inc] = p
	ps.lastContact[inc] = time.Now()
}

// lastHeard returns when this server last heard from an incarnation, or zero. A connected node that
// rests sends few pings, so for such a node lastHeard returns the present time.
func (ps *peers) lastHeard(inc fsm.Incarnation) time.Time {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.byIncarnation[inc]; p != nil && p.rests.Load() {
		return time.Now()
	}
	return ps.lastContact[inc]
}

// forget deletes the contact times of the incarnations that are not in alive.
func (ps *peers) forget(alive map[fsm.Incarnation]bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	maps.DeleteFunc(ps.lastContact, func(inc fsm.Incarnation, _ time.Time) bool { return !alive[inc] })
}

// push sends each event to the nodes that need it. An event about a request goes to the node of
// the client. If the request has Autounlock, the event also goes to the agents that watch the
// request's process. A server that watches the process gets the event from its own log.
func (ps *peers) push(events []fsm.Event) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if len(ps.byIncarnation)+len(ps.byPlace) == 0 {
		return
	}
	frames := make(map[*peer][]byte)
	for _, e := range events {
		if e.OfOrder() {
			if _, waits := orders.Pending(e.Order.State); e.Kind != fsm.EventOrderClosed {
				for _, part := range e.Order.Parts {
					if waits(part.State) {
						ps.sendOrder(e.Kind, e.Order, part)
					}
				}
			}
			continue
		}
		asked := ps.byIncarnation[e.Ask.Node]
		if asked != nil && concernsClients(e.Kind) {
			frames[asked] = fsm.AppendEvent(frames[asked], e)
		} else {
			asked = nil
		}
		if e.Autounlock && len(ps.byPlace) > 0 && e.Kind != fsm.EventAway && e.Kind != fsm.EventBack {
			for _, p := range ps.byPlace[liveness.KeyOf(e.Process)] {
				if p != asked && p.hello.Agent && p.hello.Place.Has(e.Process) {
					frames[p] = fsm.AppendEvent(frames[p], e)
				}
			}
		}
	}
	for p, b := range frames {
		p.out.Send(peerwire.FrameEvents, b)
	}
}

// concernsClients reports whether the node of a client needs events of this kind.
func concernsClients(k fsm.EventKind) bool {
	switch k {
	case fsm.EventQueued, fsm.EventRenewed, fsm.EventAway, fsm.EventBack:
		return false
	}
	return true
}

// isWatched reports whether a connected node watches a process.
func (ps *peers) isWatched(q fsm.Process) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.ContainsFunc(ps.byPlace[liveness.KeyOf(q)], func(p *peer) bool { return p.hello.Place.Has(q) })
}

// lost returns how many connections of other nodes have ended so far.
func (ps *peers) lost() int {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.losses
}

// places returns each connected node's liveness.Place, which says what processes it watches.
func (ps *peers) places() []liveness.Place {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	list := make([]liveness.Place, 0, len(ps.all))
	for p := range ps.all {
		list = append(list, p.hello.Place)
	}
	return list
}

func (ps *peers) broadcast(kind byte, payload []byte) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		p.out.Send(kind, payload)
	}
}

// close closes every connection. Then their goroutines end, too.
func (ps *peers) close() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.closed = true
	for p := range ps.all {
		_ = p.conn.Close()
	}
}

// acceptPeers accepts the connections of other nodes until ln is closed. Raft's connections to
// the same port have a listener of their own.
func (n *Node) acceptPeers(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if err != nil {
			return
		}
		n.run(func() { n.servePeer(conn) })
	}
}

func (n *Node) servePeer(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	stop := context.AfterFunc(n.ctx, func() { _ = conn.Close() })
	defer stop()
	r := bufio.NewReader(conn)
	p := newPeer(n, conn)
	defer close(p.gone)
	if err := p.handshake(r); err != nil {
		n.log.Debug("connection of another node refused", "remote", conn.RemoteAddr(), "error", err)
		return
	}
	if err := n.peers.add(p); err != nil {
		n.log.Warn("connection of another node refused", "remote", conn.RemoteAddr(), "error", err)
		return
	}
	defer n.peers.remove(p)
	var writer sync.WaitGroup
	writer.Go(p.out.Run)
	defer writer.Wait()
	defer p.out.Close()
	p.out.Send(peerwire.FrameLeader, mustJSON(n.leader()))

	var buf []byte
	for {
		if conn.SetReadDeadline(time.Now().Add(p.maxSilence())) != nil {
			return
		}
		kind, b, err := transport.ReadFrame(r, buf, maxPeerRequest)
		if err == nil {
			err = p.handle(kind, b)
		}
		if err != nil {
			if !errors.Is(err, net.ErrClosed) {
				n.log.Debug("connection of another node ended", "peer", p.hello.Name, "error", err)
			}
			if errors.Is(err, os.ErrDeadlineExceeded) {
				_ = conn.Close() // unblocks the writer, in case the silent node has stopped reading
			}
			return
		}
		buf = b[:0]
		if cap(buf) > outbox.KeepBuffer {
			buf = nil
		}
	}
}

// handshake reads the other node's hello, and answers with a welcome. It returns an error if
// this server refuses the connection.
func (p *peer) handshake(r *bufio.Reader) error {
	if err := p.conn.SetDeadline(time.Now().Add(dialTimeout)); err != nil {
		return err
	}
	kind, b, err := transport.ReadFrame(r, nil, peerwire.MaxHello)
	if err != nil {
		return err
	}
	if kind != peerwire.FrameHello || json.Unmarshal(b, &p.hello) != nil {
		return peerwire.ErrGarbage
	}
	w := p.node.welcome()
	if !p.hello.Agent {
		err = p.node.access.MustBeServer(p.conn, "connect as a server")
	}
	switch {
	case err != nil:
		w.Error = err.Error()
	case p.hello.Protocol != peerwire.Version:
		w.Error = fmt.Sprintf("node %s speaks peer protocol %d, yours is %d: upgrade the older one", w.Name, peerwire.Version, p.hello.Protocol)
	case p.hello.Cluster != "" && w.Cluster != "" && p.hello.Cluster != w.Cluster:
		w.Error = fmt.Sprintf("node %s belongs to cluster %s, yours to %s: correct --join, or give your node an empty --data-dir", w.Name, w.Cluster, p.hello.Cluster)
	case max(p.hello.Format, 1) < p.node.format():
		w.Error = fmt.Sprintf("your release is too old: all other nodes were upgraded, and the cluster now uses format %d for its log and messages; upgrade this node", p.node.format())
	case p.node.removed().IsComplete(p.hello.ID):
		w.Error, w.Removed = ErrRemoved.Error(), true
	}
	if _, err := p.conn.Write(transport.AppendFrame(nil, peerwire.FrameWelcome, mustJSON(w))); err != nil {
		return err
	}
	if w.Error != "" {
		return errors.New(w.Error)
	}
	return p.conn.SetDeadline(time.Time{})
}

func (p *peer) handle(kind byte, b []byte) error {
	switch kind {
	case peerwire.FramePing:
		return p.handlePing(b)
	case peerwire.FramePropose:
		for len(b) > 0 {
			prop, rest, err := fsm.DecodeProposal(b)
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
		method, payload := b[0], append([]byte(nil), b[1:]...)
		// Answer in a new goroutine: the answer may wait for the log, and must not delay later frames.
		p.node.run(func() { p.answer(id, method, payload) })
	case peerwire.FrameQueryReply:
		return p.handleQueryReply(b)
	}
	return nil
}

// submit queues a peer's command for the log. If this node does not lead, or cannot commit the command,
// submit bounces it, and the other node sends it again. The parameter encoded is prop as it came over
// the wire.
func (p *peer) submit(prop fsm.Proposal, encoded []byte) {
	p.node.peers.noteConnected(p, prop.Ask.Node)
	lead := p.node.leading.Load()
	if lead == nil {
		p.out.Send(peerwire.FrameBounced, nil)
		return
	}
	lead.enqueueEncoded(prop, encoded, func(res fsm.Result, err error) {
		if err != nil {
			p.out.Send(peerwire.FrameBounced, nil)
			return
		}
		p.out.Send(peerwire.FrameResults, peerwire.AppendAnswer(nil, prop.Ask, res))
	})
}

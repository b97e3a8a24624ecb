package uplink

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/outbox"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pidwatch"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// The pause between two dials grows from redialMin to redialMax.
const (
	redialMin = 50 * time.Millisecond
	redialMax = time.Second
)

// Link is this node's end of its connection to one server. The server's end is a peer. If the
// connection fails, the link dials again, for as long as the server is part of the cluster.
// While that server leads, the link is also the route for commands.
type Link struct {
	ID      string       // the server's id; it never changes
	Reports health.Heard // the server's health, from its pongs

	owner Owner
	rest  *Rest
	log   func(msg string, args ...any)

	mu        sync.Mutex
	addr      string
	ip        net.IP         // the server's address in gossip, or nil
	conn      net.Conn       // the latest connection, or nil
	out       *outbox.Outbox // nil while there is no connection
	boot      string         // identifies the server's process, from the last welcome
	name      string         // the server's name, from the last welcome
	ended     bool           // the server's process that sent the last welcome is known to have ended
	clusterID string         // the server's cluster, from the last welcome
	place     liveness.Place // says which processes the server watches; from the last welcome
	nextID    uint64
	asks      map[uint64]chan reply
	redial    chan struct{} // signalled when Run should dial at once
	refusal   string        // why the server refused the last connection; used only by Run's goroutine

	refuser   peerwire.Welcome // of the latest refusal
	refusedAt time.Time        // zero after a connection was accepted

	leaderless bool // the server's latest message says that it knows no leader

	watches *pidwatch.Channel // of the latest connection; only Run's goroutine replaces it

	pinged schema.Incarnation // in the latest ping on this connection

	rests    bool          // this node is resting: it sends a ping on this link only every peerwire.RestInterval
	restOver chan struct{} // signalled when the rest is over
}

type reply struct {
	payload []byte
	err     error
}

// New returns a link to the server with the given id. An empty id accepts any server.
func New(owner Owner, r *Rest, log hclog.Logger, id, addr string) *Link {
	return &Link{
		owner: owner, rest: r, ID: id, addr: addr,
		log:    log.Named("link").With("peer", id).Debug,
		asks:   make(map[uint64]chan reply),
		redial: make(chan struct{}, 1), restOver: make(chan struct{}, 1),
	}
}

// SetAddr moves the link to another address of the same server.
func (l *Link) SetAddr(addr string) {
	l.mu.Lock()
	changed := l.addr != addr
	l.addr = addr
	l.mu.Unlock()
	if changed {
		life.Signal(l.redial)
	}
}

// NoteIP notes the server's address in gossip. If the server has moved, the link connects again. Nothing
// answers at the old address, so the old connection would otherwise last until its timeout.
func (l *Link) NoteIP(ip net.IP) {
	l.mu.Lock()
	moved, conn := l.ip != nil && !l.ip.Equal(ip), l.conn
	l.ip = ip
	l.mu.Unlock()
	if !moved || conn == nil {
		return
	}
	if to, ok := conn.RemoteAddr().(*net.TCPAddr); !ok || !to.IP.Equal(ip) {
		_ = conn.Close()
	}
}

// Disconnect closes the latest connection. Run then dials again.
func (l *Link) Disconnect() {
	l.mu.Lock()
	conn := l.conn
	l.mu.Unlock()
	if conn != nil {
		_ = conn.Close()
	}
}

// Watches returns the latest connection's channel for watches of processes.
func (l *Link) Watches() *pidwatch.Channel {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.watches
}

// Address returns the address that the link dials.
func (l *Link) Address() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.addr
}

// Up reports whether the link is connected.
func (l *Link) Up() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.out != nil
}

// NoteLeader notes whom the server follows.
func (l *Link) NoteLeader(p peerwire.Leader) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leaderless = p.ID == ""
}

// DeniesLeading reports whether the server is connected, and says that it knows no leader.
func (l *Link) DeniesLeading() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.out != nil && l.leaderless
}

// WatchedBoot returns Place.Boot: the boot id and pid namespace of the processes that the server watches.
func (l *Link) WatchedBoot() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.place.Boot
}

// Cluster returns the id of the server's cluster, from its last welcome.
func (l *Link) Cluster() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.clusterID
}

// Run keeps the link up until ctx ends.
func (l *Link) Run(ctx context.Context) {
	delay, atOnce := time.Duration(0), false
	for ctx.Err() == nil {
		began := time.Now()
		err := l.connect(ctx)
		l.log("no connection", "error", err)
		if l.LastBoot() != "" && errors.Is(err, syscall.ECONNREFUSED) {
			l.mu.Lock()
			l.ended = true
			l.mu.Unlock()
			l.owner.ServerDied(l.ID)
		}
		if l.LastBoot() != "" && time.Since(began) > redialMax {
			// The connection lasted a while, or the dial was slow. Redial at once, to learn quickly
			// whether the server's process has ended: its port then refuses the connection.
			delay = 0
		} else if atOnce && errors.Is(err, syscall.ECONNRESET) {
			// A process that dies closes its sockets one by one. Its port may just have closed.
			atOnce = false
			continue
		}
		atOnce = delay == 0
		timer := time.NewTimer(max(delay, l.patience(err)))
		select {
		case <-ctx.Done():
		case <-l.redial:
		case <-timer.C:
		}
		timer.Stop()
		delay = min(max(2*delay, redialMin), redialMax)
		delay += rand.N(delay / 4)
	}
}

// patience returns the least pause before the next dial. When a server dies, all agents lose it in the
// same moment. Those that have another server leave the time to the election, and come back one by one.
// If the server is named as the leader, DialNow ends the pause.
func (l *Link) patience(cause error) time.Duration {
	switch {
	case l.LastBoot() == "" || !l.owner.HasOtherServer():
		return 0
	case errors.Is(cause, syscall.ECONNREFUSED):
		return redialMax/2 + rand.N(redialMax/2)
	}
	return redialMin + rand.N(redialMax/2)
}

// DialNow ends the pause between two dials, if the link is down.
func (l *Link) DialNow() {
	if !l.Up() {
		life.Signal(l.redial)
	}
}

// LastBoot identifies the server's process. It returns "" if the server has never answered.
func (l *Link) LastBoot() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.boot
}

// NameIfDead returns the server's name if its process is known to have ended and no new process
// has answered at its address. Otherwise it returns "".
func (l *Link) NameIfDead() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.ended {
		return ""
	}
	return l.name
}

// ServerName returns the server's name, or "" if the server has never answered.
func (l *Link) ServerName() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.name
}

// connect dials, and serves the connection until it ends.
func (l *Link) connect(ctx context.Context) error {
	addr := l.Address()
	dctx, cancel := context.WithTimeout(ctx, peerwire.GreetTimeout)
	defer cancel()
	conn, err := l.owner.Dial(dctx, addr)
	if err != nil {
		return fmt.Errorf("dial %s: %w", addr, err)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	defer func() { _ = conn.Close() }()

	r := bufio.NewReader(peerwire.PatientReader{Conn: conn})
	welcome, err := l.greet(conn, r)
	if err != nil {
		return err
	}
	out := outbox.New(conn)
	var writer sync.WaitGroup
	writer.Go(out.Run)
	defer writer.Wait()
	defer out.Close()
	watches := pidwatch.NewChannel(func(b []byte) { out.Send(peerwire.FrameWatch, b) }, l.owner.WatchSource())
	defer watches.Close()

	l.mu.Lock()
	replaced := l.boot != "" && l.boot != welcome.Boot
	l.boot, l.clusterID, l.place = welcome.Boot, welcome.Cluster, welcome.Place
	l.name, l.ended = welcome.Name, false
	l.leaderless = welcome.Leader.ID == ""
	l.rests, l.pinged = false, 0
	l.conn, l.out = conn, out
	l.watches = watches
	l.mu.Unlock()
	select {
	case <-l.redial: // it was meant for this dial
	default:
	}
	if replaced {
		// The new process has started before this node could notice that the old one had ended.
		l.owner.ServerDied(l.ID)
	}
	l.owner.LinkUp(welcome)
	defer func() {
		l.mu.Lock()
		l.out = nil
		asks := l.asks
		l.asks = make(map[uint64]chan reply)
		l.mu.Unlock()
		for _, ch := range asks {
			ch <- reply{err: peerwire.ErrLinkDown}
		}
		l.owner.LinkDown()
	}()

	pingCtx, endPings := context.WithCancel(ctx)
	defer endPings()
	writer.Go(func() { l.pingLoop(pingCtx, conn, out) })
	return l.read(conn, r)
}

// SayHello begins a connection to a server, and returns its answer. It leaves a deadline on conn.
func SayHello(conn net.Conn, r *bufio.Reader, hello peerwire.Hello) (peerwire.Welcome, error) {
	var w peerwire.Welcome
	if err := conn.SetDeadline(time.Now().Add(peerwire.GreetTimeout)); err != nil {
		return w, fmt.Errorf("greet: %w", err)
	}
	if _, err := conn.Write(transport.AppendFrame(nil, peerwire.FrameHello, peerwire.MustJSON(hello))); err != nil {
		return w, fmt.Errorf("greet: %w", err)
	}
	kind, b, err := transport.ReadFrame(r, nil, peerwire.MaxHello)
	if err != nil {
		return w, fmt.Errorf("greet: %w", err)
	}
	if kind != peerwire.FrameWelcome || json.Unmarshal(b, &w) != nil {
		return w, fmt.Errorf("greet: %w", peerwire.ErrGarbage)
	}
	return w, nil
}

// greet calls SayHello, and returns an error unless the expected server accepts the connection.
func (l *Link) greet(conn net.Conn, r *bufio.Reader) (peerwire.Welcome, error) {
	w, err := SayHello(conn, r, l.owner.Hello())
	if err != nil {
		return w, err
	}
	changed := w.Error != l.refusal
	l.refusal = w.Error
	l.noteRefusal(w)
	if w.Error != "" {
		if changed { // otherwise the same line would come every second
			l.owner.Refused(w)
		}
		return w, fmt.Errorf("the other node rejects this node: %s", w.Error)
	}
	if l.ID != "" && w.ID != l.ID {
		return w, fmt.Errorf("another node (%s) answers at the address of %s", w.ID, l.ID)
	}
	return w, conn.SetDeadline(time.Time{})
}

func (l *Link) noteRefusal(w peerwire.Welcome) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refuser, l.refusedAt = peerwire.Welcome{}, time.Time{}
	if w.Error != "" {
		l.refuser, l.refusedAt = w, time.Now()
	}
}

// RefusedBy returns the server that has just refused the connection, or the zero value.
func (l *Link) RefusedBy() peerwire.Welcome {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.refusedAt) > peerwire.CallerMemory {
		return peerwire.Welcome{}
	}
	return l.refuser
}

func (l *Link) read(conn net.Conn, r *bufio.Reader) error {
	var buf []byte
	for {
		if !peerwire.HasFrame(r) {
			l.extendDeadline(conn)
		}
		kind, b, err := transport.ReadFrame(r, buf, peerwire.MaxFrame)
		if err != nil {
			return err
		}
		if err := l.handle(kind, b); err != nil {
			return err
		}
		buf = b[:0]
		if cap(buf) > outbox.KeepBuffer {
			buf = nil
		}
	}
}

func (l *Link) handle(kind byte, b []byte) error {
	switch kind {
	case peerwire.FramePong:
		l.Reports.Note(b, time.Now())
		return nil
	case peerwire.FrameReply:
		return l.handleReply(b)
	case peerwire.FrameWatch:
		if l.watches == nil {
			return peerwire.ErrGarbage
		}
		defer l.rest.End()
		return l.watches.Handle(b)
	}
	return l.owner.Handle(l, kind, b)
}

func (l *Link) handleReply(b []byte) error {
	id, b, err := peerwire.Uvarint(b)
	if err != nil || len(b) == 0 {
		return peerwire.ErrGarbage
	}
	l.mu.Lock()
	ch := l.asks[id]
	delete(l.asks, id)
	l.mu.Unlock()
	if ch == nil {
		return nil // the caller has given up
	}
	if b[0] != peerwire.ReplyOK {
		ch <- reply{err: RemoteError(string(b[1:]))}
		return nil
	}
	ch <- reply{payload: append([]byte(nil), b[1:]...)}
	return nil
}

// Send implements pending.Route.
func (l *Link) Send(p schema.Proposal) {
	l.mu.Lock()
	out := l.out
	l.mu.Unlock()
	if out == nil {
		return
	}
	out.Send(peerwire.FramePropose, schema.AppendProposal(make([]byte, 0, peerwire.UsualSize), p))
}

// Ask sends a question to the server and waits for the answer.
func (l *Link) Ask(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	err := peerwire.CheckSize(payload, peerwire.MaxRequest)
	if err != nil {
		return nil, err
	}
	ch := make(chan reply, 1)
	l.mu.Lock()
	out := l.out
	if out == nil {
		l.mu.Unlock()
		return nil, peerwire.ErrLinkDown
	}
	l.nextID++
	id := l.nextID
	l.asks[id] = ch
	l.mu.Unlock()
	l.rest.questions.Add(1)
	defer l.rest.questions.Add(-1)
	l.rest.End()
	if method == peerwire.AskClaimStates {
		// Send a ping first, which carries this node's incarnation. Without the incarnation, the server
		// could not send this node the events that follow the answer, and the node would miss them.
		l.sendPing(out)
	}
	b := append(binary.AppendUvarint(nil, id), method)
	out.Send(peerwire.FrameAsk, append(b, payload...))
	select {
	case r := <-ch:
		return r.payload, r.err
	case <-ctx.Done():
		l.mu.Lock()
		delete(l.asks, id)
		l.mu.Unlock()
		return nil, context.Cause(ctx)
	}
}

// RemoteError is an error that another node answered with.
type RemoteError string

func (e RemoteError) Error() string { return string(e) }

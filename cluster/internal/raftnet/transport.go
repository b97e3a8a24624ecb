// Package raftnet is Raft's transport. Each connection begins with the id of the server that
// it is for, and any other server closes it.
//
// The package also works around faults of hashicorp/raft: see Transport.SetHeartbeatHandler,
// BeginTerm, and the type installed. The type earlyAppends shortens a commit, and
// the type lulls keeps an idle leader quiet.
package raftnet

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Transport is raft.NetworkTransport with some additions.
//
// A connection begins with the id of the server that it is for, and any other server closes
// it. Raft itself finds servers only by their addresses. A server that has lost its data comes
// back at the same address as a new server. If the new server answered for the old one, it
// could vote a second time in the same term. It would also acknowledge log entries that it
// does not have.
//
// The transport connects to the address that gossip reports for a server, because the server
// may have moved.
//
// The transport repeats a vote request that fails on a stale connection. An idle connection becomes
// stale when its peer restarts, and the transport notices that only at the next use. Raft itself would
// not repeat the request, and would lose a whole election timeout. It is safe to ask for a vote twice,
// because the voter gives the same answer.
type Transport struct {
	*raft.NetworkTransport
	layer       *layer
	ctx         context.Context // ends when the node stops
	currentAddr func(raft.ServerID, raft.ServerAddress) raft.ServerAddress
	requests    chan raft.RPC             // read by Raft's main loop; buffered so that one heartbeat can wait
	raft        atomic.Pointer[raft.Raft] // set by Serve
	early       *earlyAppends
	lulls       lulls
	diskWorks   func() context.Context
	followers   followers

	*Confirmations
}

const (
	pool = 3 // idle connections to each server

	// ioTimeout bounds the wait for each of Raft's answers.
	ioTimeout = 10 * time.Second

	// targetTimeout bounds the wait until a new connection has said which server it is for.
	targetTimeout = 2 * time.Second
)

// Config is what a Transport needs from its node.
type Config struct {
	Context   context.Context // when it ends, KeepSpares returns, and no request is delayed
	Log       hclog.Logger
	Listener  net.Listener
	Dial      func(context.Context, string) (net.Conn, error)
	First     byte // the first byte of every connection
	ID        raft.ServerID
	Advertise string // the address at which other nodes reach this server

	// Place returns the current address of a server, given its id and its earlier address.
	Place func(raft.ServerID, raft.ServerAddress) raft.ServerAddress

	// DiskWorks returns a context that has ended while the server's disk hangs. The transport then sends
	// no heartbeats, and refuses all requests. DiskWorks may be nil.
	DiskWorks func() context.Context
}

var errDiskHangs = errors.New("the server's disk hangs")

// New makes a Transport for Raft. Call Serve when Raft has started, and Close when it has ended.
func New(c Config) *Transport {
	l := newLayer(c.Listener, c.Dial, c.First, c.ID, address(c.Advertise))
	t := &Transport{
		NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream:  l,
			MaxPool: pool,
			Timeout: ioTimeout,
			Logger:  c.Log,
		}),
		layer: l, ctx: c.Context, currentAddr: c.Place, Confirmations: newConfirmations(),
		requests: make(chan raft.RPC, 1), diskWorks: c.DiskWorks,
	}
	if t.diskWorks == nil {
		t.diskWorks = context.Background
	}
	t.lulls.byID = make(map[raft.ServerID]chan struct{})
	t.early = newEarlyAppends(t.sendAppend, l.ctx.Done())
	return t
}

// address is an address at which other nodes reach this one. This node may not be able to
// listen on it.
type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }

// target returns the address of a server for [layer.Dial].
func (t *Transport) target(id raft.ServerID, addr raft.ServerAddress) raft.ServerAddress {
	return joinTarget(id, t.currentAddr(id, addr))
}

// AppendEntries implements raft.Transport.
func (t *Transport) AppendEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	t.lulls.await(id, req, t.ctx.Done())
	err := t.early.appendEntries(id, addr, req, resp)
	t.lulls.note(id, req, err == nil && resp.Success)
	return err
}

// AppendEntriesPipeline implements raft.Transport. There are no pipelines: entries are batches already,
// and Raft's sender can block in a pipeline for ever after a follower has rejected a request.
func (*Transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (t *Transport) sendAppend(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.diskWorks().Err() != nil {
		return errDiskHangs
	}
	sent := t.latestCheck()
	err := t.NetworkTransport.AppendEntries(id, t.target(id, addr), req, resp)
	if err == nil {
		t.followers.noteAppend(id, req, resp)
	}
	if err == nil && resp.Success {
		t.note(id, req.Term, sent)
	}
	return err
}

// InstallSnapshot implements raft.Transport.
func (t *Transport) InstallSnapshot(id raft.ServerID, addr raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	t.followers.beginSnapshot(id, req)
	err := t.NetworkTransport.InstallSnapshot(id, t.target(id, addr), req, resp, data)
	t.followers.endSnapshot(id, req, err == nil && resp.Success)
	return err
}

// RequestVote implements raft.Transport.
func (t *Transport) RequestVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return retryBroken(func() error { return t.NetworkTransport.RequestVote(id, t.target(id, addr), req, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return retryBroken(func() error { return t.NetworkTransport.RequestPreVote(id, t.target(id, addr), req, resp) })
}

// TimeoutNow implements raft.Transport.
func (t *Transport) TimeoutNow(id raft.ServerID, addr raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return retryBroken(func() error { return t.NetworkTransport.TimeoutNow(id, t.target(id, addr), req, resp) })
}

// retryBroken repeats a call that fails because of a broken connection. Each failure removes
// one idle or spare connection, so the last attempt uses a new connection.
func retryBroken(call func() error) error {
	err := call()
	for range pool + sparesEach {
		if err == nil || !brokenConn(err) {
			return err
		}
		err = call()
	}
	return err
}

// brokenConn reports whether an established connection has failed. It returns false for a
// failed dial and for a missed deadline, because a retry of those would take just as long.
func brokenConn(err error) bool {
	// The codec's errors have Cause and no Unwrap (go-msgpack, codec/helper.go).
	var coded interface{ Cause() error }
	if errors.As(err, &coded) {
		err = coded.Cause()
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return false
	}
	var op *net.OpError
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed) ||
		errors.As(err, &op) && (op.Op == "read" || op.Op == "write")
}

// Confirmations records which servers have confirmed this leader, and when. Raft's own check,
// VerifyLeader, counts every answer that arrives after the check began. That is not enough. Suppose
// that the leader sends heartbeats, and is then stopped by a signal. The answers wait in its sockets
// while the others elect a new leader. When the old leader continues and starts a check, Raft counts
// those old answers. Confirmations therefore counts an answer only if its request was sent after the
// check began.
//
// The checks are numbered by [Confirmations.Ask]. Comparing these numbers tells which came first, a
// request or a check, without reading a clock.
type Confirmations struct {
	mu     sync.Mutex
	latest uint64 // the number of the latest check
	from   map[raft.ServerID]confirmation
}

// confirmation is the latest answer of a server.
type confirmation struct {
	term uint64 // this leader's term in the request
	sent uint64 // the number of the latest check when the request was sent
}

func newConfirmations() *Confirmations {
	return &Confirmations{from: make(map[raft.ServerID]confirmation)}
}

func (a *Confirmations) latestCheck() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.latest
}

// Ask starts a new check and returns its number. Only answers to requests that are sent from now on
// count for it.
func (a *Confirmations) Ask() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.latest++
	return a.latest
}

func (a *Confirmations) note(id raft.ServerID, term, sent uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.from[id] = confirmation{term: term, sent: sent}
}

// Confirmed reports whether a majority of the voters among servers has confirmed that this server,
// whose id is own, leads in term. This server always counts. Another server counts only if it has
// answered a request that was sent after check number asked began (see [Confirmations.Ask]).
func (a *Confirmations) Confirmed(servers []raft.Server, own raft.ServerID, term, asked uint64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	all, got := 0, 0
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		all++
		if last := a.from[s.ID]; s.ID == own || last.term == term && last.sent >= asked {
			got++
		}
	}
	return got > all/2
}

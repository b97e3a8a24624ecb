package cluster

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/propose"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// This file is the server's side of package peers: it accepts the connections of other nodes, and admits or refuses
// them.

const (
	// The first byte of each connection to the peer port says what the connection is for: Raft
	// (headerRaft), the protocol between nodes (headerPeer), or a proof (headerProof).
	headerRaft = 'R'
	headerPeer = 'N'

	headerProof = 'P' // the first byte of a connection for access.ServeProofs
)

// acceptPeers accepts the connections of other nodes until ln is closed. Raft's connections to
// the same port have a listener of their own.
func (srv *server) acceptPeers(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if err != nil {
			return
		}
		srv.life.Run(func() { _ = srv.peers.Serve(srv.life.Context(), srv, conn, srv.log) }) // Serve logs the error
	}
}

func (srv *server) Admit(conn net.Conn, hello peerwire.Hello) peerwire.Welcome {
	w := peerwire.Welcome{
		Protocol: peerwire.Version, Cluster: srv.self.clusterID(), ID: srv.self.id, Name: srv.cfg.Name,
		Boot: srv.self.boot, Version: srv.cfg.Version, Leader: srv.router.leader(), Place: srv.liveness.Watches(),
		Marks: true,
	}
	var err error
	if !hello.Agent {
		err = srv.access.MustBeServer(conn, "connect as a server")
	}
	switch {
	case err != nil:
		srv.noteRefused(hello, health.NoServerKey)
		w.Error = err.Error()
	case hello.Protocol != peerwire.Version:
		srv.noteRefused(hello, health.OtherProtocol)
		w.Error = fmt.Sprintf("node %s speaks peer protocol %d, yours is %d: upgrade the older one", w.Name, peerwire.Version, hello.Protocol)
	case hello.Cluster != "" && w.Cluster != "" && hello.Cluster != w.Cluster:
		srv.noteCaller(hello.Cluster, hello.Name)
		w.Error = fmt.Sprintf("node %s belongs to cluster %s, yours to %s: correct --join; only to leave your cluster for good, give your node an empty --data-dir", w.Name, w.Cluster, hello.Cluster)
	case hello.Format < max(srv.format(), schema.OldestFormat):
		srv.noteRefused(hello, health.TooOld)
		srv.metOldServer.CompareAndSwap(false, !hello.Agent)
		w.Error = fmt.Sprintf("your release is too old: node %s needs format %d for its log and messages; upgrade this node", w.Name, max(srv.format(), schema.OldestFormat))
	case srv.removed().IsComplete(hello.ID):
		w.Error, w.Removed = ErrRemoved.Error(), true
	default:
		srv.refused.forget(transport.Excerpt(hello.Name))
		if hello.Cluster == w.Cluster {
			srv.hearWitness(hello)
		}
	}
	return w
}

// openTerm returns the term in which this server leads, or nil. It waits for a term that is beginning.
func (srv *server) openTerm() *leaderTerm {
	if srv.router.leading.Load() == nil {
		srv.opening.wait()
	}
	return srv.router.leading.Load()
}

func (srv *server) Propose(p schema.Proposal, encoded []byte, done func(schema.Result, error)) {
	lead := srv.openTerm()
	if lead != nil {
		lead.EnqueueEncoded(p, encoded, done)
	} else {
		done(schema.Result{}, propose.ErrNotLeading)
	}
}

func (srv *server) KnownLeader() peerwire.Leader { return srv.router.leader() }

// A node that is refused has no connection, so only the servers that refuse it can tell the operator.

const (
	// gossiperMemory is longer than the longest pause between two attempts to join the gossip.
	gossiperMemory = 2 * time.Minute

	maxCallers = 64
)

// refusedCallers remembers the callers that were refused lately. The zero value is ready for use.
type refusedCallers struct {
	mu    sync.Mutex
	calls map[string]refusedCall // the latest call, by the caller's name
}

type refusedCall struct {
	why   string
	until time.Time
}

func (c *refusedCallers) note(name, why string, memory time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls == nil {
		c.calls = make(map[string]refusedCall)
	}
	c.expire()
	if _, known := c.calls[name]; known || len(c.calls) < maxCallers {
		c.calls[name] = refusedCall{why, time.Now().Add(memory)}
	}
}

func (c *refusedCallers) forget(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.calls, name)
}

// reasons returns why each caller was refused, by its name.
func (c *refusedCallers) reasons() map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expire()
	reasons := make(map[string]string, len(c.calls))
	for name, call := range c.calls {
		reasons[name] = call.why
	}
	return reasons
}

func (c *refusedCallers) expire() {
	now := time.Now()
	maps.DeleteFunc(c.calls, func(_ string, call refusedCall) bool { return now.After(call.until) })
}

// noteRefused is called for a node of this cluster that is refused. The reason is one of package health.
func (srv *server) noteRefused(h peerwire.Hello, why string) {
	srv.refused.note(transport.Excerpt(h.Name), why, peerwire.CallerMemory)
}

// noteWrongKey is called for gossip that this server cannot decrypt.
func (srv *server) noteWrongKey(from string) {
	if host, _, err := net.SplitHostPort(from); err == nil {
		srv.wrongKeys.note(host, "", gossiperMemory)
	}
}

// addRefused adds the callers that this server refuses.
func (srv *server) addRefused(f *health.Facts) {
	f.Refused = srv.refused.reasons()
	hosts := srv.wrongKeys.reasons()
	if len(hosts) == 0 {
		return
	}
	for _, m := range srv.roster.all() {
		delete(hosts, m.IP.String()) // a node with several keys tries each in turn
	}
	f.WrongKey = slices.Sorted(maps.Keys(hosts))
}

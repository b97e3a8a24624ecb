package cluster

import (
	"context"
	"net"
	"net/http"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/evidence"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/pidprobe"
)

// This file opens the client port and the HTTP port, and gives them what they need of the node.

// ListenClient opens a client port: network "tcp" with a host and port, or "unix" with a path.
// ListenClient replaces the socket file of a server that was killed. If the server is alive,
// ListenClient returns EADDRINUSE.
func ListenClient(ctx context.Context, network, address string) (net.Listener, error) {
	return clientport.Listen(ctx, network, address)
}

// ListenAdmin opens the admin socket. Only root and this program's own user can connect to it.
// ListenAdmin replaces the socket file of a dead node, but not that of a running node.
func ListenAdmin(path string) (net.Listener, error) { return adminhttp.Listen(path) }

// NewHTTPServer makes the server of the HTTP port: a console, /healthz, /readyz, /metrics
// and the JSON API under /v1/. Closing it ends event streams too.
//
// Only administrators can give orders, and change the cluster. On the listener of [ListenAdmin], the
// kernel identifies the connecting user. On a listener of [Node.SecureHTTP], the caller needs an
// administrator's key, certificate or token.
//
// To prevent DNS rebinding, the HTTP server checks the Host header before it serves lock data over TCP.
// It accepts an IP address, a name without a public domain (such as n1 or n1.lan), this host's name, and
// the given names. Programs that use another name must send [transport.ProgramHeader].
func NewHTTPServer(node *Node, log hclog.Logger, names ...string) *http.Server {
	return adminhttp.New(node, node.access, log, names...)
}

// Refusal is the answer to an operator's command that is refused. It says why, and what to do.
type Refusal = api.Refusal

func (n *Node) openClients() {
	n.clients = clientport.Start(nodeForSessions{n}, n.cfg.Clients, clientport.Config{
		MaxClients:  n.cfg.MaxClients,
		Memory:      n.cfg.Memory,
		Idle:        n.cfg.ClientIdle,
		HangupGrace: n.cfg.HangupGrace,
		Failover:    n.cfg.DefaultFailover,
		Ties:        &n.ties,
		Reachable:   n.acceptsClients,
		HTTP:        n.cfg.HTTP,
		Access:      n.access,
		Obstacles:   n.role.Obstacles,
		Holders:     &n.holders,
		Watches:     n.watches.toLeader,
		Asks:        n.liveness.Asks,
		Logger:      n.log.Named("client"),

		Leaderless:    n.pending.Leaderless,
		OtherNodes:    n.roster.otherNodes,
		NoLeaderGrace: n.cfg.NoLeaderGrace,
	})
}

// clientAddr returns the address at which clients reach this node. Gossip spreads the address, so that
// a node that stops can redirect its clients here. The result is empty without a TCP client port, or if
// that port listens on loopback while Config.Advertise names a host other than loopback.
func (n *Node) clientAddr() string {
	for _, ln := range n.cfg.Clients {
		if a, ok := ln.Addr().(*net.TCPAddr); ok {
			return gossip.ClientAddr(n.life.Context(), a, n.cfg.Advertise)
		}
	}
	return ""
}

// nodeForSessions makes Node implement clientport.Node. The wrapper is needed because that
// interface returns clientport.Claim where Node returns *Claim.
type nodeForSessions struct{ *Node }

func (n nodeForSessions) Acquire(ctx context.Context, a schema.Acquire, notify func(schema.Event)) (clientport.Claim, schema.Result, error) {
	return n.acquire(ctx, a, notify)
}

func (n nodeForSessions) Attach(ctx context.Context, r schema.Renew, notify func(schema.Event)) (clientport.Claim, schema.Result, error) {
	c, res, err := n.attach(ctx, r, notify)
	if err != nil {
		return nil, res, err
	}
	return c, res, nil
}

// Stopped reports whether a process of this host has been stopped by a signal. It returns
// false if this node cannot tell.
func (n nodeForSessions) Stopped(p schema.Process) bool {
	return n.liveness.Watching() && n.liveness.Place().Counts(p) && pidprobe.Stopped(liveness.Probed(p))
}

// HostAt returns the name of the host at ip, or this host's name if ip is nil. For other hosts, it uses
// the name that a node there has announced in gossip. Without such a node, it returns ip as text.
func (n nodeForSessions) HostAt(ip net.IP) string {
	if ip == nil {
		return n.self.host
	}
	for _, m := range n.roster.all() {
		if m.Host != "" && m.IP.Equal(ip) {
			return m.Host
		}
	}
	return ip.String()
}

var _ clientport.Node = nodeForSessions{}

// refuseClientsAfter is how long this node can be without a leader before it refuses new
// clients. IPC::Locker clients try the next host only when a connection is refused.
const refuseClientsAfter = evidence.Outage

// acceptsClients reports whether this node accepts new clients. It refuses them when it has had
// no leader for refuseClientsAfter.
func (n *Node) acceptsClients() bool { return n.pending.Leaderless() < refuseClientsAfter }

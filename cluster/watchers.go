package cluster

import (
	"context"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// watchersWait limits the question to the leader in Watchers. The start of a job waits for it.
const watchersWait = 500 * time.Millisecond

// anchorPorts returns this node's client ports, as processes of this host dial them. UNIX sockets
// come first, because they need no key.
func (me *identity) anchorPorts() (ports []transport.Watcher) {
	for _, ln := range me.cfg.Clients {
		switch a := ln.Addr().(type) {
		case *net.UnixAddr:
			path, err := filepath.Abs(a.Name)
			if err != nil || strings.HasPrefix(a.Name, "@") { // an abstract socket has no directory
				path = a.Name
			}
			ports = slices.Insert(ports, 0, transport.Watcher{Instance: me.boot, Network: "unix", Addr: path})
		case *net.TCPAddr:
			if a.IP.IsUnspecified() {
				a = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: a.Port}
			}
			ports = append(ports, transport.Watcher{Instance: me.boot, Network: "tcp", Addr: a.String()})
		}
	}
	return ports
}

// knownWatchers returns the ports of the nodes that watch p, among this node and its peers.
func (n *Node) knownWatchers(p schema.Process) (ports []transport.Watcher) {
	if n.liveness.Watches().Has(p) {
		ports = n.self.anchorPorts()
	}
	if n.server != nil {
		ports = append(ports, n.server.peers.Watchers(p)...)
	}
	return ports[:min(len(ports), transport.MaxWatchers)]
}

// Watchers returns the ports of the nodes that watch p. If this node knows none, it asks the leader:
// an agent has no peers, and a server that has just started lacks some.
func (n nodeForSessions) Watchers(ctx context.Context, p schema.Process) []transport.Watcher {
	ports := n.knownWatchers(p)
	if l := n.router.leaderLink(); len(ports) == 0 && l != nil {
		ctx, cancel := context.WithTimeout(ctx, watchersWait)
		defer cancel()
		ports, _ = peerwire.Decoded[[]transport.Watcher](l.Ask(ctx, peerwire.AskWatchers, peerwire.MustJSON(p))) // without an answer, none is known
	}
	return ports
}

// Instance returns the id in this node's own [transport.Watcher].
func (n nodeForSessions) Instance() string { return n.self.boot }

package cluster

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/transport"
)

// This file keeps a hold while a descendant of its process has a connection open, the anchor: see doc.go. The
// watchers of a process are the nodes at which it can open one.

var (
	errOtherHost   = transport.Faultf(transport.WordElsewhere, "the process does not run on this node's host")
	errNotWatching = transport.Faultf(transport.WordElsewhere, "this node watches no processes")
)

// Anchor adds an anchor to the hold with this fence: until lift() is called, the hold outlives its
// process p. When the node learns that the hold has ended, it calls over(). That call may come from any
// goroutine, even before Anchor returns. Anchor also accepts a fence that is not in this node's table
// yet, because the grant may reach the client first.
func (n *Node) Anchor(p schema.Process, fence schema.Fence, over func()) (lift func(), err error) {
	l := n.liveness
	switch {
	case !l.Watching():
		return nil, errNotWatching
	case !l.Place().Has(p):
		return nil, errOtherHost
	}
	lift = l.Anchor(fence, over)
	if n.server != nil && n.server.replica.HasEnded(fence) {
		l.Over(fence)
	}
	return lift, nil
}

// unanchored returns the fences that have no anchor at any node of this host. If several nodes run on
// one host, each may notice that a process has ended, but the anchor is connected to only one of them.
// This node therefore asks the others. An open tie counts as an anchor too.
func (n *Node) unanchored(ctx context.Context, fences []schema.Fence) ([]schema.Fence, error) {
	if len(fences) == 0 {
		return fences, nil
	}
	anchored := n.liveness.Anchored(fences)
	for _, l := range n.neighbours() {
		anchored = append(anchored, l.AskAnchored(ctx, fences)...)
	}
	list, err := n.role.anchoredAtAgents(ctx, fences)
	if err != nil {
		return nil, fmt.Errorf("cannot learn which holds have an anchor at another node of this host: %w", err)
	}
	anchored = append(anchored, list...)
	return slices.DeleteFunc(slices.Clone(fences), func(f schema.Fence) bool { return slices.Contains(anchored, f) }), nil
}

func (srv *server) anchoredAtAgents(ctx context.Context, fences []schema.Fence) ([]schema.Fence, error) {
	anchored := srv.anchoredByTies(ctx, fences)
	for _, p := range srv.peers.Agents(liveness.KeyOf(schema.Process{Boot: srv.liveness.Place().Boot})) {
		anchored = append(anchored, p.AskAnchored(ctx, fences)...)
	}
	return anchored, nil
}

// anchored answers another node's question: which of the fences have an anchor? The result includes the
// fences with an anchor at this node. If several agents watch a hold's process, a server also asks
// those agents. If only one agent watches the process, its anchors are already known to the sender:
// the sender is that agent, or a server on the same host, which asks the agent itself (see unanchored).
func (srv *server) anchored(ctx context.Context, fences []schema.Fence) ([]schema.Fence, error) {
	anchored := append(srv.liveness.Anchored(fences), srv.anchoredByTies(ctx, fences)...)
	keys := make(map[string]bool)
	srv.replica.View(func(m *fsm.View) {
		for _, f := range fences {
			if h := m.Hold(f); h != nil {
				keys[liveness.KeyOf(h.Process)] = true
			}
		}
	})
	for key := range keys {
		if list := srv.peers.Agents(key); len(list) > 1 {
			for _, p := range list {
				anchored = append(anchored, p.AskAnchored(ctx, fences)...)
			}
		}
	}
	return anchored, nil
}

// neighbours returns the connected servers that also watch the processes of this host. If this
// host has only one node, there are none.
func (n *Node) neighbours() (list []*uplink.Link) {
	own := ident.ParseBoot(n.liveness.Place().Boot)
	for _, l := range n.router.allLinks() {
		if own.SameKernel(ident.ParseBoot(l.WatchedBoot())) && l.Up() {
			list = append(list, l)
		}
	}
	return list
}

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

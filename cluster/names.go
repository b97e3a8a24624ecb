package cluster

import (
	"maps"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
)

// storesNames reports whether this node saves the names of servers. Only a server that keeps its log in
// a data directory does.
func (n *Node) storesNames() bool { return !n.cfg.Agent && n.cfg.Stores == nil }

// keepNames stores the names of the servers when gossip has reported a new or changed name.
func (n *Node) keepNames() {
	saved, _ := datadir.LoadNames(n.cfg.DataDir)
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-n.gossip.Named():
		}
		names := n.serverNames()
		if maps.Equal(names, saved) {
			continue
		}
		if err := datadir.SaveNames(n.cfg.DataDir, names); err != nil {
			// The names are only for people to read, so the node goes on. It tries again when
			// gossip next reports a server.
			n.log.Warn("cannot save the names of servers: after a restart of all servers, those that stay down will be shown by id", "error", err)
			continue
		}
		saved = names
	}
}

// serverNames returns, by id, the names of this cluster's servers and of live servers that do not
// belong to a cluster yet.
func (n *Node) serverNames() map[string]string {
	ids := []string{n.id}
	for _, s := range n.raftServers() {
		ids = append(ids, string(s.ID))
	}
	for _, m := range n.gossip.Servers() {
		ids = append(ids, m.ID)
	}
	all, names := n.names(), make(map[string]string)
	for _, id := range ids {
		if name := all[id]; name != "" {
			names[id] = name
		}
	}
	return names
}

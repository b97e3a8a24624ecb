package cluster

import (
	"maps"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
)

// storesNames reports whether the node saves the names of servers. Only a server that keeps its log in
// a data directory does.
func (c *Config) storesNames() bool { return !c.Agent && c.Stores == nil }

// keepNames stores the names of the servers when gossip has reported a new or changed name.
func (srv *server) keepNames() {
	saved, _ := datadir.LoadNames(srv.cfg.DataDir)
	for {
		select {
		case <-srv.life.Context().Done():
			return
		case <-srv.roster.gossip.Named():
		}
		names := srv.serverNames()
		if maps.Equal(names, saved) {
			continue
		}
		if err := datadir.SaveNames(srv.cfg.DataDir, names); err != nil {
			// The names are only for people to read, so the node goes on. It tries again when
			// gossip next reports a server.
			srv.log.Warn("cannot save the names of servers: after a restart of all servers, those that stay down will be shown by id", "error", err)
			continue
		}
		saved = names
	}
}

// serverNames returns, by id, the names of this cluster's servers and of live servers that do not
// belong to a cluster yet.
func (srv *server) serverNames() map[string]string {
	ids := []string{srv.self.id}
	for _, s := range srv.raftServers() {
		ids = append(ids, string(s.ID))
	}
	for _, m := range srv.roster.gossip.Servers() {
		ids = append(ids, m.ID)
	}
	all, names := srv.roster.names(), make(map[string]string)
	for _, id := range ids {
		if name := all[id]; name != "" {
			names[id] = name
		}
	}
	return names
}

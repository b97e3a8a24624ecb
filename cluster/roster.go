package cluster

import (
	"maps"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/successor"
)

// roster knows the other nodes: from gossip, or without gossip from Config.Servers.
type roster struct {
	env
	router     *router
	gossip     *gossip.Gossip  // nil without Config.Gossip
	successors successor.Watch // used only by the goroutine of watch
}

// watch calls f now, every peerwire.PingInterval, and when the servers in gossip change, until the node stops.
func (ro *roster) watch(f func()) {
	var changed <-chan struct{}
	if ro.gossip != nil {
		changed = ro.gossip.Changed()
	}
	t := time.NewTicker(peerwire.PingInterval)
	defer t.Stop()
	for {
		f()
		ro.noteMoves()
		select {
		case <-ro.life.Context().Done():
			return
		case <-changed:
		case <-t.C:
		}
	}
}

// noteMoves tells each link the IP address of its server.
func (ro *roster) noteMoves() {
	if ro.gossip == nil {
		return
	}
	for _, s := range ro.gossip.Servers() {
		if l := ro.router.link(s.ID); l != nil {
			l.NoteIP(s.IP)
		}
	}
}

// join stores the id of the cluster that this node has joined, and announces it.
func (ro *roster) join(cluster string) {
	if err := ro.self.adopt(cluster); err != nil {
		ro.log.Error("cannot save the id of the cluster", "error", err)
		return
	}
	ro.announce()
}

// announce spreads this node's description. It does not wait for the broadcast.
func (ro *roster) announce() {
	if ro.gossip != nil {
		ro.life.Run(ro.gossip.Announce)
	}
}

// all lists the live nodes in gossip, including this one.
func (ro *roster) all() []gossip.Member {
	if ro.gossip == nil {
		return nil
	}
	return ro.gossip.All()
}

// fixedServers returns a new map with the addresses in Config.Servers, by id.
func (ro *roster) fixedServers() map[string]string {
	m := make(map[string]string)
	for _, s := range ro.cfg.Servers {
		m[s.ID] = s.Addr
	}
	return m
}

// liveServers lists the live servers of this cluster, and those that belong to no cluster yet.
func (ro *roster) liveServers() []gossip.Member {
	switch {
	case ro.cfg.liveServers != nil:
		return ro.cfg.liveServers()
	case ro.gossip != nil:
		return ro.gossip.Servers()
	}
	return nil
}

// names returns the known names of nodes, by id.
func (ro *roster) names() map[string]string {
	names := map[string]string{ro.self.id: ro.cfg.Name}
	if ro.gossip != nil {
		maps.Copy(names, ro.gossip.ServerNames())
	}
	return names
}

// otherNodes returns the client addresses of the other live nodes, the servers first.
func (ro *roster) otherNodes() []string {
	return gossip.ClientAddrs(slices.DeleteFunc(ro.all(), func(m gossip.Member) bool { return m.ID == ro.self.id }))
}

// members lists the nodes in gossip. A server knows more about them: see server.annotate.
func (ro *roster) members(voters map[string]bool) []api.Member {
	list, lead := []api.Member{}, ro.router.leader().ID
	for _, m := range ro.gossip.All() {
		kind := "server"
		if m.Agent {
			kind = "agent"
		}
		list = append(list, api.Member{
			Name: m.Name, ID: m.ID, Kind: kind, Host: m.Host, Peer: m.Addr, Client: m.Client,
			Version: m.Version, Voter: voters[m.ID], Leader: m.ID == lead,
			Keys: m.KeyIDs(), Insecure: m.Insecure,
			Unreachable: !m.Agent && !ro.router.isConnected(m.ID),
		})
	}
	return list
}

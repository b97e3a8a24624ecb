package cluster

import (
	"net"
	"slices"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
)

func (n *Node) openClients() {
	n.clients = clientport.Start(nodeForSessions{n}, n.cfg.Clients, clientport.Config{
		MaxClients: n.cfg.MaxClients,
		Idle:       n.cfg.ClientIdle,
		Reachable:  n.acceptsClients,
		HTTP:       n.cfg.HTTP,
		Access:     n.access,
		Logger:     n.log.Named("client"),
	})
}

// clientAddr returns the address at which clients reach this node. Gossip spreads the address, so that
// a node that stops can redirect its clients here. The result is empty without a TCP client port, or if
// that port listens on loopback while Config.Advertise names a host other than loopback.
func (n *Node) clientAddr() string {
	for _, ln := range n.cfg.Clients {
		if a, ok := ln.Addr().(*net.TCPAddr); ok {
			return gossip.ClientAddr(n.ctx, a, n.cfg.Advertise)
		}
	}
	return ""
}

// otherNodes returns the client addresses of the other live nodes, the servers first.
func (n *Node) otherNodes() []string {
	if n.gossip == nil {
		return nil
	}
	return gossip.ClientAddrs(slices.DeleteFunc(n.gossip.All(), func(m gossip.Member) bool { return m.ID == n.id }))
}

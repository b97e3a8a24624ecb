package peers

import (
	"net"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// For leftKept, an ended connection still describes its host. The leader can then record a host that
// has died within a second of its start, or together with the previous leader.
const leftKept = 5 * time.Second

// HostNode describes the node for the rounds over the hosts.
func (p *Peer) HostNode() hosts.Node {
	return hosts.Node{
		Host: p.Hello.Host, Place: p.Hello.Place, Computer: p.Hello.Computer,
		Since: p.Began, Heard: p.Began.Add(time.Duration(p.heard.Load())),
	}
}

// HostNodes describes the connected nodes, and those that have just left.
func (ps *Set) HostNodes() []hosts.Node {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	list := make([]hosts.Node, 0, len(ps.all)+1)
	for p := range ps.all {
		list = append(list, p.HostNode())
	}
	for _, d := range slices.Backward(ps.departed) {
		if time.Since(d.at) >= leftKept {
			break
		}
		list = append(list, d.node)
	}
	return list
}

// SoleAt returns a node with this host name and address, unless nodes of several boots have both.
func (ps *Set) SoleAt(host string, ip net.IP) (found *Peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.byPlace[host] {
		switch from, ok := p.Conn.RemoteAddr().(*net.TCPAddr); {
		case !ok || !from.IP.Equal(ip) || p.Hello.Computer.System == "":
		case found != nil && found.Hello.Place.Boot != p.Hello.Place.Boot:
			return nil
		default:
			found = p
		}
	}
	return found
}

// Watchers returns the ports of the connected nodes that watch p.
func (ps *Set) Watchers(p schema.Process) (ports []transport.Watcher) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, other := range ps.byPlace[liveness.KeyOf(p)] {
		if other.Hello.Place.Has(p) {
			ports = append(ports, other.Hello.Ports...)
		}
	}
	return ports
}

package cluster

import (
	"cmp"
	"context"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
)

// absentServers asks the leader, which may be this node, which servers are disconnected.
func (n *Node) absentServers(ctx context.Context) (names []string, err error) {
	err = n.callLeader(ctx, func(own *leaderTerm, other *link) (err error) {
		if own != nil {
			names = n.absent()
		} else {
			names, err = decoded[[]string](other.ask(ctx, peerwire.AskAbsent, nil))
		}
		return err
	})
	return names, err
}

// absent returns the names of the disconnected servers in Raft's configuration. Only the leader can
// call it. It reads from the table which nodes are connected. A server that is not in the table counts
// as disconnected: it has never connected, or was disconnected for too long.
func (n *Node) absent() (list []string) {
	here := make(map[string]bool)
	n.replica.View(func(m *fsm.Machine) {
		for _, node := range m.Nodes() {
			here[node.Name] = !node.Away // the latest incarnation of a name comes last
		}
	})
	names := n.names()
	n.mu.Lock()
	for id, l := range n.links {
		names[id] = cmp.Or(names[id], l.serverName())
	}
	n.mu.Unlock()
	for _, s := range n.raftServers() {
		if name := cmp.Or(names[string(s.ID)], string(s.ID)); !here[name] {
			list = append(list, name)
		}
	}
	return list
}

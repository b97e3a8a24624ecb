package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
)

// Report returns the node's status. It works even without a leader. An agent that is connected
// to the leader asks it which servers have a vote. With digest, Report also hashes the whole
// table, which takes about as long as a snapshot.
func (n *Node) Report(ctx context.Context, digest bool) (api.Status, error) {
	s := api.Status{
		Name: n.cfg.Name, ID: n.id, Cluster: n.clusterID(), Host: n.host,
		Role: "agent", Version: n.cfg.Version, Started: n.started,
		Term: n.leader().Term, Servers: n.serverStatus(ctx),
		Executors: n.cfg.Executor != nil,
	}
	for _, v := range s.Servers {
		if v.Leader {
			s.Leader, s.LeaderID, s.LeaderAddr = v.Name, v.ID, v.Addr
		}
	}
	if n.raft == nil {
		n.addHealth(&s)
		return s, nil
	}
	s.Role = strings.ToLower(n.raft.State().String())
	s.Format = n.format()
	if s.Format < fsm.LatestFormat {
		_, s.Outdated = n.sharedFormat()
	}
	s.Term, s.Commit, s.Applied = n.raft.CurrentTerm(), n.raft.CommitIndex(), n.raft.AppliedIndex()
	n.replica.View(func(m *fsm.Machine) {
		c := m.Counts()
		s.Counts = &api.TableCounts{
			Locks: c.Locks, Holds: c.Holds, Waits: c.Waits, Nodes: c.Nodes,
			Fence: uint64(c.Fence), Ticket: uint64(c.Ticket), Floor: c.Floor,
			Orders: c.Orders, OrdersEnded: make(map[string]uint64),
		}
		for reason := fsm.OrderThawed; int(reason) < len(c.Ended); reason++ {
			s.Counts.OrdersEnded[reason.String()] = c.Ended[reason]
		}
	})
	n.addHealth(&s)
	if !digest {
		return s, nil
	}
	var err error
	s.Index, s.Digest, err = n.replica.Digest(ctx)
	return s, err
}

// serverStatus lists the servers in Raft's configuration or in gossip, sorted by name and id.
func (n *Node) serverStatus(ctx context.Context) []api.ServerStatus {
	voters := n.voterIDs(ctx)
	names := n.names()
	lead := n.leader().ID
	list := []api.ServerStatus{}
	for id, addr := range n.servers() {
		list = append(list, api.ServerStatus{
			Name: names[id], ID: id, Addr: addr,
			Voter: voters[id], Leader: id == lead, Reachable: n.isConnected(id),
		})
	}
	slices.SortFunc(list, func(a, b api.ServerStatus) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return list
}

// Members lists the live nodes that belong to this cluster, or to no cluster yet. The list is sorted
// by name.
func (n *Node) Members(ctx context.Context) ([]api.Member, error) {
	list := []api.Member{}
	if n.gossip == nil {
		for _, s := range n.serverStatus(ctx) {
			m := api.Member{Name: s.Name, ID: s.ID, Kind: "server", Peer: s.Addr, Voter: s.Voter, Leader: s.Leader}
			if s.ID == n.id {
				m.Keys = n.access.KeyIDs()
			}
			if s.Reachable {
				list = append(list, m)
			}
		}
		return list, nil
	}
	if n.raft == nil {
		if l := n.leaderLink(); l != nil {
			// Only servers see Raft's configuration, so an agent asks the leader.
			if b, err := l.ask(ctx, peerwire.AskMembers, nil); err == nil && json.Unmarshal(b, &list) == nil {
				return list, nil
			}
		}
	}
	return n.gossipMembers(n.voterIDs(ctx)), nil
}

// gossipMembers lists the nodes in gossip.
func (n *Node) gossipMembers(voters map[string]bool) []api.Member {
	list, notes, lead, connected := []api.Member{}, n.notes(), n.leader().ID, n.peers.ids()
	for _, m := range n.gossip.All() {
		kind := "server"
		if m.Agent {
			kind = "agent"
		}
		list = append(list, api.Member{
			Name: m.Name, ID: m.ID, Kind: kind, Host: m.Host, Peer: m.Addr, Client: m.Client,
			Version: m.Version, Voter: voters[m.ID], Leader: m.ID == lead, Note: notes[m.ID],
			Keys: m.KeyIDs(), Insecure: m.Insecure,
			// Agents connect only to servers, so only a server reports an agent as unreachable.
			Unreachable: !m.Agent && !n.isConnected(m.ID) || m.Agent && !n.cfg.Agent && !connected[m.ID],
		})
	}
	return list
}

// notes maps the ids of servers to remarks for Members. A server has a remark if it has lost its
// data, is being removed, or was removed.
func (n *Node) notes() map[string]string {
	notes := make(map[string]string)
	for id, old := range blockedServers(n.raftServers(), n.liveServers()) {
		notes[id] = fmt.Sprintf("has come back without its data: run lockctl remove %s to let it join again", old)
	}
	for _, c := range n.removed() {
		notes[c.ID] = "is being removed"
		if c.Out {
			notes[c.ID] = "was removed: it stops when it learns of that; delete its data to let it join again"
		}
	}
	return notes
}

// isConnected reports whether this node is connected to the server with this id, or is that server itself.
func (n *Node) isConnected(id string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.links[id]
	return id == n.id || l != nil && l.up()
}

// voterIDs returns the ids of the servers with a vote. An agent does not have Raft's
// configuration, so it asks the leader. An agent without a leader returns an empty map.
func (n *Node) voterIDs(ctx context.Context) map[string]bool {
	ids := make(map[string]bool)
	if l := n.leaderLink(); n.raft == nil && l != nil {
		if b, err := l.ask(ctx, peerwire.AskVoters, nil); err == nil {
			_ = json.Unmarshal(b, &ids) // if the answer cannot be read, the result is empty
		}
		return ids
	}
	for _, s := range n.raftServers() {
		if s.Suffrage == raft.Voter {
			ids[string(s.ID)] = true
		}
	}
	return ids
}

// names returns the known names of nodes, by id.
func (n *Node) names() map[string]string {
	names := map[string]string{n.id: n.cfg.Name}
	if n.gossip != nil {
		maps.Copy(names, n.gossip.ServerNames())
	}
	return names
}

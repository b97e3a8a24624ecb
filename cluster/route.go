package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/fsm"
)

// ownTerm is the route of a node that leads.
type ownTerm struct {
	pending *pending.Requests
	term    *leaderTerm
}

// Send implements pending.Route.
func (r *ownTerm) Send(p fsm.Proposal) {
	r.term.enqueue(p, func(res fsm.Result, err error) {
		if err != nil {
			r.pending.Bounce(r)
			return
		}
		r.pending.Answer(p.Ask, res)
	})
}

// leader returns the leader that this node knows. Without one, the id is empty.
func (n *Node) leader() peerwire.Leader {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.knownLeader
}

// setLeader records a new leader, and routes commands to it. An agent gets the leader's id from every
// server. Some of these messages may be late, so an agent ignores leaders of earlier terms.
func (n *Node) setLeader(p peerwire.Leader) {
	n.mu.Lock()
	if n.knownLeader == p || n.cfg.Agent && p.Term < n.knownLeader.Term {
		n.mu.Unlock()
		return
	}
	if p.ID == "" && n.knownLeader.ID != "" {
		n.elections.NoteLost(n.knownLeader.ID)
	}
	n.knownLeader = p
	n.mu.Unlock()
	n.log.Info("leader", "id", p.ID, "addr", p.Addr, "term", p.Term)
	n.reroute()
	n.peers.broadcast(peerwire.FrameLeader, mustJSON(p))
	n.reloadIfAgent()
}

// heardLeader handles a server's message that names the leader. Only agents need it. If the message
// names no leader, it is ignored: the sender has lost contact with the leader, but other servers may
// not have.
func (n *Node) heardLeader(p peerwire.Leader) {
	if n.cfg.Agent && p.ID != "" {
		n.setLeader(p)
	}
}

// reroute sets the route for commands: to this node's own term, or over the link to the
// leader's node. If there is neither, the commands wait.
func (n *Node) reroute() {
	n.mu.Lock()
	defer n.mu.Unlock()
	var r pending.Route
	lead := n.leading.Load()
	l := n.links[n.knownLeader.ID]
	own, isOwn := n.route.(*ownTerm)
	switch {
	case lead != nil && isOwn && own.term == lead:
		r = own
	case lead != nil:
		r = &ownTerm{pending: n.pending, term: lead}
	case n.knownLeader.ID != n.id && l != nil && l.up():
		r = l.link
	}
	if r == n.route {
		return
	}
	n.route = r
	close(n.routeChanged)
	n.routeChanged = make(chan struct{})
	n.pending.SetRoute(r)
}

// leaderLink returns the link to the leader's node, or nil if this node leads or is not
// connected to the leader.
func (n *Node) leaderLink() *link {
	n.mu.Lock()
	defer n.mu.Unlock()
	if l := n.links[n.knownLeader.ID]; l != nil && l.up() {
		return l.link
	}
	return nil
}

// linkUp is called by a link when it has connected.
func (n *Node) linkUp(w peerwire.Welcome) {
	n.heardFormat.Store(0) // ask again: a cluster restored from an old backup may use an older format
	n.heardLeader(w.Leader)
	n.reroute()
	n.reloadIfAgent()
}

// noLeader returns ErrNoLeader, with the number of servers that can be reached.
func (n *Node) noLeader() error {
	up, all := n.reachable()
	return fmt.Errorf("%w: %d of %d servers reachable", ErrNoLeader, up, all)
}

// reachable counts the servers that this node is connected to. If this node is a server, it
// counts itself, too.
func (n *Node) reachable() (up, all int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.cfg.Agent {
		up, all = 1, 1
	}
	for _, l := range n.links {
		all++
		if l.up() {
			up++
		}
	}
	return up, all
}

// keepLinks keeps a link to every other server of the cluster.
func (n *Node) keepLinks() {
	t := time.NewTicker(pingInterval)
	defer t.Stop()
	for {
		n.yieldToSuccessor()
		n.learnCluster() // before syncLinks, so that an agent connects to only one cluster
		n.syncLinks()
		n.tellRemoved()
		n.peers.closeOutdated(n.format())
		select {
		case <-n.ctx.Done():
			return
		case <-n.serversChanged():
		case <-t.C:
		}
	}
}

func (n *Node) syncLinks() {
	servers := n.servers()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopped {
		return
	}
	for id, addr := range servers {
		if id == n.id {
			continue
		}
		if l := n.links[id]; l != nil {
			l.setAddr(addr)
			continue
		}
		ctx, cancel := context.WithCancel(n.ctx)
		l := &linkRun{link: newLink(n, id, addr), stop: cancel}
		n.links[id] = l
		n.wg.Add(1)
		go func() {
			defer n.wg.Done()
			l.run(ctx)
		}()
	}
	for id, l := range n.links {
		if _, ok := servers[id]; !ok {
			l.stop()
			delete(n.links, id)
		}
	}
}

// learnCluster stores the id of the cluster that this node has joined. A server takes the id from its
// leader, once it has received log entries. An agent takes the id from any server. If the agent sees
// both a cluster and a successor (made by a restore or a recovery), it chooses the older cluster.
// yieldToSuccessor may move the agent to the successor later.
func (n *Node) learnCluster() {
	if n.identity == nil || n.clusterID() != "" || (n.raft != nil && n.raft.LastIndex() == 0) {
		return
	}
	lead, cluster := n.leader().ID, ""
	if l := n.leaderLink(); l != nil {
		cluster = l.cluster() // empty if the link connected before the cluster was formed
	}
	for _, m := range n.liveServers() {
		if cluster == "" && (n.cfg.Agent || m.ID == lead) || n.cfg.Agent && datadir.Succeeds(cluster, m.Cluster) {
			cluster = m.Cluster
		}
	}
	if cluster == "" || n.cfg.Agent && !n.successors.MayJoin(cluster) {
		return
	}
	if err := n.adopt(cluster); err != nil {
		n.log.Error("cannot save the id of the cluster", "error", err)
		return
	}
	if n.gossip != nil {
		n.run(n.gossip.Announce) // in a goroutine, because Announce waits for the broadcast
	}
}

// servers returns the peer addresses of all servers, by id. Addresses from gossip replace
// those in Raft's configuration, since they are newer.
func (n *Node) servers() map[string]string {
	m := make(map[string]string)
	for _, s := range n.cfg.Servers {
		m[s.ID] = s.Addr
	}
	for _, s := range n.raftServers() {
		m[string(s.ID)] = string(s.Address)
	}
	// Until learnCluster has chosen an agent's cluster, leave out the servers that belong to any
	// cluster. The agent would connect to them, and might follow the wrong leader.
	undecided := n.cfg.Agent && n.identity != nil && n.clusterID() == ""
	for _, s := range n.liveServers() {
		if s.Cluster == "" || !undecided {
			m[s.ID] = s.Addr
		}
	}
	for _, c := range n.removed() {
		if c.Out {
			delete(m, c.ID)
		}
	}
	return m
}

func (n *Node) serversChanged() <-chan struct{} {
	if n.gossip == nil {
		return nil
	}
	return n.gossip.Changed()
}

// raftServers returns the voters and learners of Raft's latest configuration, or nil on an agent.
func (n *Node) raftServers() []raft.Server {
	if n.raft == nil {
		return nil
	}
	f := n.raft.GetConfiguration()
	if f.Error() != nil {
		return nil
	}
	return f.Configuration().Servers
}

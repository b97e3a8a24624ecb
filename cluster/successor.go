package cluster

import (
	"bufio"
	"context"
	"fmt"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/fsm"
)

// yieldToSuccessor checks whether a restored or recovered cluster has replaced this node's cluster.
// If so, an agent joins the new cluster, and the agent's clients learn which holds are lost. A server
// stops. If it kept running, the old servers could regain a quorum when more of them return, and
// there would be two clusters.
func (n *Node) yieldToSuccessor() {
	if n.gossip == nil || n.identity == nil {
		return
	}
	var others []string
	for _, m := range n.gossip.Foreign() {
		others = append(others, m.Cluster)
	}
	lost := n.pending.Leaderless()
	if up, all := n.reachable(); !n.cfg.Agent && 2*up > all {
		lost = 0 // this server reaches a majority of its cluster, so they can elect a leader
	}
	switch to := n.successors.Yield(n.clusterID(), others, lost); {
	case to == "":
	case n.cfg.Agent:
		n.log.Warn("the cluster was restored or recovered, and this agent joins the new one", "cluster", to)
		n.mu.Lock()
		n.identity.Cluster = to
		n.mu.Unlock()
		n.gossip.JoinNow() // the agent may know only some of the new servers
		n.run(n.gossip.Announce)
	default:
		n.leave(fmt.Errorf("%w: the restored or recovered cluster %s has replaced it. If the new cluster is only a test, stop it and start this server again. Otherwise move %s away, and let this server join the new cluster", ErrRemoved, to, n.cfg.DataDir))
	}
}

// watchPredecessor stops a restored or recovered server if the cluster that it replaces still has
// a leader. It checks only during the settle time, in which the new cluster grants nothing yet.
func (n *Node) watchPredecessor() {
	for ; n.ctx.Err() == nil; pause(n.ctx, pingInterval/4) {
		var settling bool
		n.replica.View(func(m *fsm.Machine) { settling = m.Settled() != 0 })
		if !settling {
			return
		}
		for _, m := range n.gossip.Foreign() {
			if datadir.Succeeds(n.clusterID(), m.Cluster) && n.hasLeader(m.Addr) {
				n.leave(fmt.Errorf("%w: it is a restored or recovered copy, and the old cluster still works (server %s has a leader). To replace that cluster, stop its servers first; to test a backup, leave --join out", ErrRemoved, m.Name))
				return
			}
		}
	}
}

// hasLeader reports whether the server at addr belongs to the replaced cluster and knows a leader.
// That server refuses a connection from another cluster, but its refusal names its leader.
func (n *Node) hasLeader(addr string) bool {
	ctx, cancel := context.WithTimeout(n.ctx, dialTimeout)
	defer cancel()
	conn, err := n.dialPeer(ctx, addr, HeaderPeer)
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	w, err := n.sayHello(conn, bufio.NewReader(conn))
	return err == nil && w.Leader.ID != "" && datadir.Succeeds(n.clusterID(), w.Cluster)
}

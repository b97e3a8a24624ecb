package cluster

import (
	"bufio"
	"context"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// successor returns the id of the restored or recovered cluster that has replaced this node's cluster,
// or "". The parameter lost says for how long this node's cluster has seemed lost.
func (ro *roster) successor(lost time.Duration) string {
	if ro.gossip == nil || ro.self.stored == nil {
		return ""
	}
	var others []string
	for _, m := range ro.gossip.Foreign() {
		others = append(others, m.Cluster)
	}
	return ro.successors.Yield(ro.self.clusterID(), others, lost)
}

// yieldToSuccessor moves the agent to the cluster that has replaced its own, if there is one. The
// agent's clients then learn which holds are lost.
func (a *agent) yieldToSuccessor() {
	if to := a.roster.successor(a.pending.Leaderless()); to != "" {
		a.log.Warn("the cluster was restored or recovered, and this agent joins the new one", "cluster", to)
		a.self.moveTo(to)
		a.roster.gossip.JoinNow() // the agent may know only some of the new servers
		a.roster.announce()
	}
}

// yieldToSuccessor stops the server if another cluster has replaced its own. If it kept running, the
// old servers could regain a quorum when more of them return, and there would be two clusters.
func (srv *server) yieldToSuccessor() {
	lost := srv.pending.Leaderless()
	if up, all := srv.router.reachable(); 2*up > all {
		lost = 0 // this server reaches a majority of its cluster, so they can elect a leader
	}
	if to := srv.roster.successor(lost); to != "" {
		srv.life.Leave(fmt.Errorf("%w: the restored or recovered cluster %s has replaced it. If the new cluster is only a test, stop it and start this server again. Otherwise move %s away, and let this server join the new cluster", ErrRemoved, to, srv.cfg.DataDir))
	}
}

// watchPredecessor stops a restored or recovered server if the cluster that it replaces still has
// a leader. It checks only during the settle time, in which the new cluster grants nothing yet.
func (srv *server) watchPredecessor() {
	for ; srv.life.Context().Err() == nil; _ = ctxtime.Sleep(srv.life.Context(), peerwire.PingInterval/4) {
		var settling bool
		srv.replica.View(func(m *fsm.Machine) { settling = m.Settled() != 0 })
		if !settling {
			return
		}
		for _, m := range srv.roster.gossip.Foreign() {
			if datadir.Succeeds(srv.self.clusterID(), m.Cluster) && srv.hasLeader(m.Addr) {
				srv.life.Leave(fmt.Errorf("%w: it is a restored or recovered copy, and the old cluster still works (server %s has a leader). To replace that cluster, stop its servers first; to test a backup, leave --join out", ErrRemoved, m.Name))
				return
			}
		}
	}
}

// hasLeader reports whether the server at addr belongs to the replaced cluster and knows a leader.
// That server refuses a connection from another cluster, but its refusal names its leader.
func (srv *server) hasLeader(addr string) bool {
	ctx, cancel := context.WithTimeout(srv.life.Context(), peerwire.DialTimeout)
	defer cancel()
	conn, err := srv.cfg.dialPeer(ctx, addr, headerPeer)
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	w, err := uplink.SayHello(conn, bufio.NewReader(conn), srv.self.hello(srv.liveness.Watches()))
	return err == nil && w.Leader.ID != "" && datadir.Succeeds(srv.self.clusterID(), w.Cluster)
}

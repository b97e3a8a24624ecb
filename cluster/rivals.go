package cluster

import (
	"bufio"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/transport"
)

// This file deals with a second cluster in the place of this one. A successor was restored or recovered from this
// cluster, and replaces it. A former cluster is one that this cluster replaces without its data. A duplicate is
// another server at this server's address.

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
		srv.replica.View(func(m *fsm.View) { settling = m.Settled() != 0 })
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

// Servers that are installed anew form a cluster that knows nothing of the former one, whose jobs may still
// run. The new cluster can learn that only from the nodes and holders that call it: see schema.Settle. This file
// is about the nodes. The client port reports the holders.

// formerCallers are the nodes that take this server for one of another cluster.
type formerCallers struct {
	refusedCallers

	reported bool // the log says that the cluster settles; used only by keepLinks
}

// isFormer reports whether another cluster may be one that this cluster has replaced without its data.
// After a restore or a recovery, package successor deals with the old nodes.
func (srv *server) isFormer(cluster string) bool {
	return !datadir.Related(cluster, srv.self.clusterID())
}

// noteCaller is called for a node that is refused because it belongs to another cluster.
func (srv *server) noteCaller(cluster, name string) {
	if srv.isFormer(cluster) {
		srv.callers.note(transport.Excerpt(name), "", peerwire.CallerMemory)
		srv.settleForFormer(srv.router.leading.Load())
	}
}

// formerNodes returns the names of the nodes that look for a former cluster here, sorted. A node calls the
// addresses of its servers until gossip has lost these, and then joins our gossip.
func (srv *server) formerNodes() []string {
	names := slices.Collect(maps.Keys(srv.callers.reasons()))
	if srv.roster.gossip != nil {
		for _, m := range srv.roster.gossip.Stranded() {
			if srv.isFormer(m.Cluster) {
				names = append(names, transport.Excerpt(m.Name))
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// settleForFormer makes a new cluster hold back its grants if it knows of former nodes. The term may be nil.
// Commands that are proposed afterwards find the table settling.
func (srv *server) settleForFormer(lead *leaderTerm) {
	if lead == nil {
		return
	}
	var may bool
	srv.replica.View(func(m *fsm.View) { may = m.MaySettle() })
	if may && len(srv.formerNodes()) > 0 {
		lead.Enqueue(schema.Proposal{Command: schema.Settle{}}, func(schema.Result, error) {}) // after an error, watchFormer tries again
	}
}

// watchFormer is called regularly, and when gossip changes.
func (srv *server) watchFormer() {
	srv.settleForFormer(srv.router.leading.Load())
	var settling bool
	srv.replica.View(func(m *fsm.View) { settling = m.Settled() != 0 && !m.Reverted() })
	if settling && !srv.callers.reported && !datadir.IsSuccessor(srv.self.clusterID()) {
		srv.callers.reported = true
		srv.log.Warn("nodes or jobs of a former cluster have called this new one, which does not know their locks, so it grants nothing for a minute: end those jobs, or use lockctl pause to hold back grants for longer", "nodes", len(srv.formerNodes()))
	}
}

// strangers is the view from the former cluster. It returns the sorted names of the servers of unrelated
// clusters that answer at the addresses of this node's servers, or in its gossip.
func (n *Node) strangers() (names []string) {
	own := n.self.clusterID()
	add := func(cluster, name string) {
		if own != "" && cluster != "" && cluster != own && !datadir.Related(cluster, own) {
			names = append(names, transport.Excerpt(name))
		}
	}
	for _, l := range n.router.allLinks() {
		w := l.RefusedBy()
		add(w.Cluster, w.Name)
	}
	if n.roster.gossip != nil {
		for _, m := range n.roster.gossip.Foreign() {
			add(m.Cluster, m.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// addressCheckEvery is how often a single server asks who answers at its advertised address.
const addressCheckEvery = 30 * time.Second

// watchAddress finds out whether this host has a copy of a single server's configuration. Such a server joins
// nobody, so gossip would never show the two clusters to each other. Only the answer of another server counts,
// because a host behind NAT may not reach its own address.
//
// A server that has never granted a lock stops. Any other server may have jobs, so it only warns.
func (srv *server) watchAddress() {
	if srv.cfg.Advertise == "" || len(srv.cfg.Join) > 0 {
		return
	}
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return srv.cfg.dialPeer(ctx, addr, headerProof)
	}
	for ctx := srv.life.Context(); ctx.Err() == nil; _ = ctxtime.Sleep(ctx, addressCheckEvery) {
		id, err := access.ServerAt(ctx, dial, srv.self.addr)
		if err != nil {
			continue
		}
		taken := id != srv.self.id
		srv.addressTaken.Store(taken)
		if taken && srv.isUnused(ctx) {
			srv.life.Leave(duplicateError{srv.self.addr, srv.cfg.DataDir})
			return
		}
	}
}

// isUnused reports whether the cluster is known to have granted no lock.
func (srv *server) isUnused(ctx context.Context) (unused bool) {
	ctx, cancel := context.WithTimeout(ctx, addressCheckEvery)
	defer cancel()
	_, err := srv.CatchUp(ctx)
	if err != nil {
		return false
	}
	srv.replica.View(func(m *fsm.View) {
		c := m.Counts()
		unused = c.Holds == 0 && uint64(c.Fence) <= c.Floor
	})
	return unused
}

// duplicateError counts as [ErrRemoved], because a restart would not help.
type duplicateError struct{ addr, dataDir string }

func (duplicateError) Unwrap() error { return ErrRemoved }

func (e duplicateError) Error() string {
	return fmt.Sprintf("another server answers at this server's address %s, so this host would form a second cluster: "+
		"to add servers, empty %s here, and use lockctl init --key-file with the names of all servers; otherwise correct --advertise", e.addr, e.dataDir)
}

package cluster

import (
	"maps"
	"slices"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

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
	srv.replica.View(func(m *fsm.Machine) { may = m.MaySettle() })
	if may && len(srv.formerNodes()) > 0 {
		lead.Enqueue(schema.Proposal{Command: schema.Settle{}}, func(schema.Result, error) {}) // after an error, watchFormer tries again
	}
}

// watchFormer is called regularly, and when gossip changes.
func (srv *server) watchFormer() {
	srv.settleForFormer(srv.router.leading.Load())
	var settling bool
	srv.replica.View(func(m *fsm.Machine) { settling = m.Settled() != 0 })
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

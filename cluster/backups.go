package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/cluster/internal/autobackup"
	"github.com/lockerd/lockerd/fsm"
)

// Backups says where a node saves the lock table by itself, and how often.
type Backups = autobackup.Config

// Backup returns a copy of the table, for [backup.Write]. Normally the read is linearizable. With
// stale, a server returns its own copy, which may be older.
func (n *Node) Backup(ctx context.Context, stale bool) (backup.Header, *fsm.Snapshot, error) {
	_, table, err := n.capture(ctx, stale)
	if err == nil && n.clusterID() == "" {
		n.learnCluster()
	}
	h := backup.Header{Cluster: n.clusterID(), Node: n.cfg.Name, Version: n.cfg.Version, Time: time.Now().UTC(), Stale: stale}
	if err == nil && h.Cluster == "" {
		err = errors.New("this node does not belong to a cluster yet")
	}
	return h, table, err
}

// yieldToSuccessor acts if a restored or recovered cluster has replaced this node's cluster. An
// agent joins it, and its clients then learn which holds are lost. A server stops, so that the
// old servers do not form a second cluster.
func (n *Node) yieldToSuccessor() {
	if n.gossip == nil || n.identity == nil {
		return
	}
	var others []string
	for _, m := range n.gossip.Foreign() {
		others = append(others, m.Cluster)
	}
	to := n.successors.Yield(n.clusterID(), others, n.pending.leaderless())
	switch {
	case to == "":
	case n.cfg.Agent:
		n.log.Warn("the cluster was restored or recovered, and this agent joins the new one", "cluster", to)
		n.mu.Lock()
		n.identity.Cluster = to
		n.mu.Unlock()
		n.run(n.gossip.Announce)
	default:
		n.leave(fmt.Errorf("%w: the cluster %s, which was restored or recovered, has replaced it; wipe %s to let this server join that cluster", ErrRemoved, to, n.cfg.DataDir))
	}
}

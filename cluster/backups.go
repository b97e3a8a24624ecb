package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/cluster/internal/autobackup"
	"github.com/lockerd/lockerd/fsm"
)

// Backups configures where a node writes automatic backups of the lock table, and how often.
type Backups = autobackup.Config

// Backup returns a copy of the table, for [backup.Write]. Normally the read is linearizable. If
// stale is true, a server returns its own copy, which may be older.
func (n *Node) Backup(ctx context.Context, stale bool) (backup.Header, *fsm.Snapshot, error) {
	err := n.mayBackUp(ctx)
	if err != nil {
		return backup.Header{}, nil, err
	}
	_, table, err := n.role.Capture(ctx, stale)
	h := backup.Header{Cluster: n.self.clusterID(), Node: n.cfg.Name, Version: n.cfg.Version, Time: time.Now().UTC(), Stale: stale}
	if err == nil && h.Cluster == "" {
		err = errors.New("this node does not belong to a cluster yet")
	}
	return h, table, err
}

// Package successor starts a successor: a new cluster that replaces a lost one after a restore or a
// recovery. It also decides when the nodes of the lost cluster give way to the successor, that is,
// when agents join it and servers stop. Package backup prepares the data directory.
//
// # What must hold
//
//   - A successor has a new cluster id, and its server has a new Raft id. So the servers of the
//     lost cluster cannot exchange log entries with it.
//   - Create can be repeated after a crash at any step. The server serves only after Create has
//     finished the last step.
//   - A cluster that still works never gives way: see [Watch]. A successor grants nothing during
//     its settle time. If it sees during that time that the old cluster works, the successor stops.
package successor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

// Create replaces the data of a directory with a new cluster, if the directory is marked with a
// [datadir.Seed]. The cluster has one server, whose peer port is at addr.
func Create(id *datadir.Identity, addr string, log hclog.Logger) error {
	if id.Seed == nil {
		return nil
	}
	unlock, err := id.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	if id.Seed == nil { // another lockerd was faster
		return nil
	}
	from, table, err := backup.Load(id.SeedPath())
	if err != nil && !errors.Is(err, backup.ErrDamaged) {
		return fmt.Errorf("create the restored cluster: %w (keep the data directory, correct this, and start lockerd again)", err)
	}
	if err != nil {
		return fmt.Errorf("create the restored cluster: %w (empty the data directory, and run lockctl snapshot restore again)", err)
	}
	now := time.Now()
	if now.Before(from.Time) {
		log.Warn("the clock of this host is behind the time of the restored table: fences are only certain to grow if the clock is right", "table", from.Time)
		now = from.Time.Add(time.Second)
	}
	settle := time.Duration(id.Seed.SettleMS) * time.Millisecond
	table.Recover(uint32(now.Unix()), schema.Millis(id.Seed.SettleMS))
	dir, server, cluster := filepath.Dir(id.SeedPath()), datadir.NewID(), datadir.SuccessorID(from.Cluster, now)
	if err := wipe(dir); err != nil {
		return fmt.Errorf("remove the data of the lost cluster: %w", err)
	}
	// Agents ignore the leaders of earlier terms, so the first term must be above every term of the
	// lost cluster. The Unix time in seconds is high enough, because terms grow by less than one per
	// second.
	if err := store(dir, raft.Server{ID: raft.ServerID(server), Address: raft.ServerAddress(addr)}, uint64(now.Unix()), table); err != nil {
		return fmt.Errorf("create the restored cluster: %w", err)
	}
	if err := id.Begin(server, cluster); err != nil {
		return err
	}
	log.Warn("created a new cluster that replaces a lost one", "cluster", cluster, "lost", from.Cluster,
		"holds", table.Counts().Holds, "fences_above", table.Counts().Fence, "no_grants_for", settle)
	return nil
}

// wipe removes Raft's data, the names of the other servers, and unfinished files.
func wipe(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if name := e.Name(); raftstore.Owns(name) || name == datadir.NamesFile || strings.HasPrefix(name, atomicfile.TempPrefix) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
		}
	}
	return err
}

// store writes Raft's first state: a term, and a snapshot with the table and the only server.
// The snapshot takes the place of log entry 1, so Raft must send it to every server that joins.
func store(dir string, server raft.Server, term uint64, table *fsm.Machine) (err error) {
	ignore := func(bool) error { return nil } // Create records the log's format later, with Identity.Begin
	stores, closeStores, err := raftstore.Open(raftstore.Options{Dir: dir, Log: hclog.NewNullLogger(), Bolt: true, SetMoved: ignore, AllowSegments: ignore})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeStores(), atomicfile.SyncDir(dir)) }()
	if err := stores.Stable.SetUint64([]byte(raftstore.TermKey), term); err != nil {
		return err
	}
	const index = 1
	_, addresses := raft.NewInmemTransport(server.Address) // Snapshot.Create uses it only to encode the address
	sink, err := stores.Snapshot.Create(raft.SnapshotVersionMax, index, term, raft.Configuration{Servers: []raft.Server{server}}, index, addresses)
	if err != nil {
		return err
	}
	return replica.Persist(context.Background(), sink, index, table.Snapshot())
}

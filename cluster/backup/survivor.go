package backup

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Survivor is the data of a stopped server whose cluster has lost its majority for good. No
// lockerd can start with this data until Close is called.
type Survivor struct {
	Header Header       // Time is when a leader made the last entry of the log; zero if that is not known
	Table  *fsm.Machine // the table after all entries of the log are applied
	Index  uint64       // index of the last entry
	Term   uint64       // term of the last entry; the best survivor has the highest Term, then the highest Index
	Others []string     // names of the other servers, or their addresses if the names are not known

	// Skipped lists the directories of damaged snapshots that may be ahead of Table. Changes that only
	// these snapshots contain are lost.
	Skipped []string

	// Omitted is the number of entries at the end of the log that Table lacks: see [OpenSurvivor].
	Omitted uint64

	id    *datadir.Identity
	close func() error
}

// OpenSurvivor reads the data directory of a stopped server. It leaves out the log entry with the index before, and all later ones.
// With 0, it leaves out nothing. Only Table is affected: the other fields describe the whole log. So the new cluster's
// fences, which follow from the time, are also above those of the omitted entries.
func OpenSurvivor(dir string, before uint64) (_ *Survivor, err error) {
	if _, err := os.Stat(filepath.Join(dir, datadir.IdentityFile)); err != nil {
		return nil, fmt.Errorf("cannot find the data of a server: %w (give the --data-dir of its lockerd)", err)
	}
	id, err := datadir.Open(dir)
	if err != nil {
		return nil, err
	}
	unlock, err := id.Lock()
	if err != nil {
		return nil, err
	}
	s := &Survivor{id: id, close: func() error { unlock(); return nil }}
	defer func() {
		if err != nil {
			_ = s.Close()
		}
	}()
	switch {
	case id.Seed != nil:
		return nil, fmt.Errorf("%s is prepared for a new cluster already: start lockerd", dir)
	case id.Removed:
		return nil, fmt.Errorf("the server of %s was removed from its cluster, so its data is old: use another server, or a backup", dir)
	case id.Cluster == "":
		return nil, fmt.Errorf("the server of %s has never belonged to a cluster: use another server, or a backup", dir)
	}
	stores, closeStores, err := raftstore.Open(raftstore.Options{
		Dir: dir, ID: id.ID, Log: hclog.NewNullLogger(), Bolt: !id.Segments,
		Moved: id.Segments, SetMoved: id.SetSegments, AllowSegments: id.AllowSegments,
	})
	if err != nil {
		return nil, err
	}
	s.close = func() error { defer unlock(); return closeStores() }
	s.Skipped = stores.Skipped
	servers, err := s.replay(stores, before)
	if err != nil {
		return nil, fmt.Errorf("read the data in %s: %w", dir, err)
	}
	names, _ := datadir.LoadNames(dir) // the names are only for display, so errors do not matter
	s.Header.Cluster, s.Header.Node, s.Header.Stale = id.Cluster, names[id.ID], true
	for _, v := range servers.Servers {
		if string(v.ID) != id.ID {
			s.Others = append(s.Others, cmp.Or(names[string(v.ID)], string(v.Address)))
		}
	}
	return s, nil
}

// replay makes the table from the newest snapshot and the log, and returns the latest list of servers.
// It applies every entry, even if this server never learned that the entry was committed: the lost
// servers may have committed it. raft.RecoverCluster does the same.
func (s *Survivor) replay(stores *raftstore.Stores, before uint64) (servers raft.Configuration, err error) {
	r := replica.New(replica.Hooks{})
	snapshots, err := stores.Snapshot.List()
	if err != nil {
		return servers, err
	}
	for _, listed := range snapshots {
		meta, content, err := stores.Snapshot.Open(listed.ID)
		if err != nil {
			continue // raftstore.Open has checked that the log follows the newest undamaged snapshot
		}
		if before != 0 && before <= meta.Index {
			_ = content.Close()
			return servers, fmt.Errorf("entry %d is part of a snapshot, so it cannot be left out: give a number above %d, or use another server or a backup", before, meta.Index)
		}
		if err := r.Restore(content); err != nil {
			return servers, err
		}
		s.Index, s.Term, servers = meta.Index, meta.Term, meta.Configuration
		break
	}
	last, err := stores.Log.LastIndex()
	if err != nil {
		return servers, err
	}
	if before > last {
		return servers, fmt.Errorf("the log ends before entry %d: use a server that has crashed at that entry", before)
	}
	if before != 0 {
		s.Omitted = last - before + 1
	}
	for i := s.Index + 1; i <= last; i++ {
		var l raft.Log
		if err := stores.Log.GetLog(i, &l); err != nil {
			return servers, fmt.Errorf("log entry %d: %w", i, err)
		}
		s.Index, s.Term, s.Header.Time = l.Index, l.Term, l.AppendedAt
		switch l.Type {
		case raft.LogConfiguration:
			servers = raft.DecodeConfiguration(l.Data)
		case raft.LogCommand:
			if i > last-s.Omitted {
				continue
			}
			err, failed := r.Apply(&l).(error)
			if errors.Is(err, schema.ErrNewer) {
				return servers, err
			}
			if failed {
				return servers, fmt.Errorf("%w; to go on without this entry and all later ones, add --before %d", err, i)
			}
		}
	}
	if s.Index == 0 && len(s.Skipped) > 0 {
		return servers, fmt.Errorf("the log is empty, and the snapshot %s is damaged: use another server, or a backup", s.Skipped[0])
	}
	if s.Index == 0 {
		return servers, errors.New("the log is empty: use another server, or a backup")
	}
	r.WithMachine(func(m *fsm.Machine) { s.Table = m })
	return servers, nil
}

// Recover prepares the data directory for a new cluster with the survivor's table. After its start,
// the new cluster grants nothing for the time given in settle.
func (s *Survivor) Recover(settle time.Duration) error {
	if err := checkSettle(settle); err != nil {
		return err
	}
	return seed(s.id, s.Header, s.Table.Snapshot(), settle)
}

// Close closes the files of the data directory.
func (s *Survivor) Close() error { return s.close() }

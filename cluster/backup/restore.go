package backup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm"
)

const (
	// DefaultSettle is how long a restored or recovered cluster waits before it grants locks. In this
	// time the agents must find the cluster, and jobs that have lost their locks must end.
	DefaultSettle = time.Minute

	// MaxSettle is the longest settle time that can be chosen. There is a limit because, once the
	// cluster has started, no command can shorten its settle time.
	MaxSettle = time.Hour
)

// Restore prepares the data directory dir for a new cluster with this table. The directory must
// be empty, or not exist. The duration settle says how long the new cluster grants nothing
// after it starts.
func Restore(dir string, h Header, table *fsm.Snapshot, settle time.Duration) error {
	if err := checkSettle(settle); err != nil {
		return err
	}
	id, err := datadir.Open(dir)
	if err != nil {
		return err
	}
	unlock, err := id.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	if _, err := os.Stat(filepath.Join(dir, raftstore.LogFile)); id.Cluster != "" || !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s has the data of a server: give an empty or a new directory, or use lockctl recover to continue from that data", dir)
	}
	return seed(id, h, table, settle)
}

func checkSettle(settle time.Duration) error {
	if settle < 0 || settle > MaxSettle {
		return fmt.Errorf("the time to settle must be between 0 and %v", MaxSettle)
	}
	return nil
}

// seed stores a table in a data directory, and then marks the directory, so that lockerd
// creates a cluster from the table.
func seed(id *datadir.Identity, h Header, table *fsm.Snapshot, settle time.Duration) error {
	if err := Save(id.SeedPath(), h, table); err != nil {
		return fmt.Errorf("write the table to the data directory: %w", err)
	}
	return id.SetSeed(settle)
}

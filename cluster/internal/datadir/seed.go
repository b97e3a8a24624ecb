package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	// SeedFile contains the table from which a restored or recovered cluster begins. The file has the
	// format of a backup.
	SeedFile = "origin.backup"

	// A cluster's id has 32 characters. A successor is a cluster that a restore or a recovery
	// creates from a lost one. The successor's id has three parts: the first familyLength
	// characters of the lost cluster's id, a hyphen, and the time when the successor was created
	// (Unix milliseconds, in hex).
	idLength     = 32
	familyLength = 20
)

// Seed is a mark in the identity. It tells lockerd to discard the old cluster's data in the directory,
// and to create a new cluster from the table in SeedFile.
type Seed struct {
	SettleMS int64 `json:"settle_ms"` // how long the new cluster grants nothing
}

// SeedPath returns the path of SeedFile.
func (id *Identity) SeedPath() string { return filepath.Join(filepath.Dir(id.path), SeedFile) }

// SetSeed marks the directory for a new cluster. Older releases, which do not support Seed, then refuse
// the directory.
func (id *Identity) SetSeed(settle time.Duration) error {
	id.Version, id.Seed = seedVersion, &Seed{SettleMS: settle.Milliseconds()}
	return id.Save()
}

// Begin makes this the identity of a new server of a new cluster, and clears Seed. It records that
// the server's log is in raft.db, not in segments, so the caller must have written the log there.
func (id *Identity) Begin(server, cluster string) error {
	id.Version, id.Seed, id.Segments = boltVersion, nil, false
	id.ID, id.Cluster = server, cluster
	return id.Save()
}

// Lock keeps other programs from replacing the data of the directory, until unlock is called.
// Once it has the lock, it reads the identity again, since another program may have changed it.
func (id *Identity) Lock() (unlock func(), err error) {
	dir, err := os.Open(filepath.Dir(id.path))
	if err != nil {
		return nil, err
	}
	var fresh *Identity
	switch err = syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); {
	case errors.Is(err, syscall.EWOULDBLOCK):
		err = fmt.Errorf("%s is in use by another lockerd or lockctl: wait until that program has ended", dir.Name())
	case err != nil:
		err = fmt.Errorf("lock %s: %w", dir.Name(), err)
	default:
		fresh, err = Open(dir.Name())
	}
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	*id = *fresh
	return func() { _ = dir.Close() }, nil
}

// IsID reports whether text has the form of a cluster's id.
func IsID(text string) bool {
	return len(text) == idLength && strings.Trim(text, "0123456789abcdef-") == ""
}

// SuccessorID makes the id of the cluster that a restore or a recovery creates from a lost one.
func SuccessorID(lost string, now time.Time) string {
	return fmt.Sprintf("%s-%011x", lost[:familyLength], max(now.UnixMilli(), created(lost)+1))
}

// Related reports whether two clusters descend from the same original cluster, through restores or
// recoveries.
func Related(a, b string) bool { return IsID(a) && IsID(b) && a[:familyLength] == b[:familyLength] }

// Succeeds reports whether cluster a is related to cluster b, and was created later.
func Succeeds(a, b string) bool { return Related(a, b) && created(a) > created(b) }

// IsSuccessor reports whether a restore or a recovery has created the cluster.
func IsSuccessor(id string) bool { return IsID(id) && created(id) != 0 }

// created returns the time in the id of a successor, and 0 for other clusters.
func created(id string) int64 {
	if id[familyLength] != '-' {
		return 0
	}
	ms, _ := strconv.ParseInt(id[familyLength+1:], 16, 64)
	return ms
}

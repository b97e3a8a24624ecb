package raftstore

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"runtime/debug"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

const (
	LogFile     = "raft.db"
	snapshotDir = "snapshots" // the name is Raft's

	snapshotsRetained = 3
)

// Owns reports whether a name in a data directory belongs to the stores.
func Owns(name string) bool { return name == LogFile || name == SegmentDir || name == snapshotDir }

// Stores are the places where Raft keeps its state.
type Stores struct {
	Log      raft.LogStore
	Stable   raft.StableStore
	Snapshot raft.SnapshotStore
	ID       string // the node's Raft id

	// Skipped lists the directories of some damaged snapshots. Each of them ends with entries that this
	// server now lacks: they are neither in the log nor in an undamaged snapshot.
	Skipped []string

	files *fileCheck // see CheckFiles
}

// Options say how to open the stores of a data directory.
type Options struct {
	Dir string
	ID  string // the node's Raft id
	Log hclog.Logger

	// If Bolt is true, the log is kept in raft.db, as in the first release. Otherwise it is kept
	// in segments. If Open finds the log in the other place, it moves the log.
	Bolt bool

	// Moved is true if the log is known to be in segments. A missing list of segments then
	// counts as damage. Open calls SetMoved to store a new value of Moved.
	Moved    bool
	SetMoved func(bool) error

	// AllowSegments(true) marks the directory, so that a lockerd too old to read segments refuses it.
	// Open makes this call before it moves the log to segments. When the log is in raft.db, Open
	// calls AllowSegments(false). During these calls, no other process uses the directory.
	AllowSegments func(bool) error
}

// Open opens Raft's log, stable and snapshot stores. The returned function closes them.
func Open(o Options) (s *Stores, closeStores func() error, err error) {
	// bbolt does not check its file, so a damaged file causes a panic or a memory fault. Open
	// returns both as errors.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	path := filepath.Join(o.Dir, LogFile)
	closing := &closers{}
	defer func() {
		if p := recover(); p != nil {
			err = Damaged(path, fmt.Errorf("%v", p))
		}
		if err != nil {
			err = errors.Join(err, closing.close())
		}
	}()
	spans, err := readSpans(path)
	if err != nil {
		return nil, nil, openError(path, err)
	}
	bolt, err := raftboltdb.New(raftboltdb.Options{
		Path: path,
		// NoFreelistSync saves writing one page per commit. FreelistMapType keeps bbolt's list
		// of free pages fast even in old, large files.
		BoltOptions: &bbolt.Options{
			Timeout:        boltWait,
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
		},
		MsgpackUseNewTimeFormat: true,
	})
	if err != nil {
		return nil, nil, openError(path, err)
	}
	closing.add(bolt.Close)
	stable := &checkedStable{bolt, path}
	if err := stable.checkStable(); err != nil {
		return nil, nil, Damaged(path, err)
	}
	log, spans, err := o.openLog(&checkedLog{bolt, path}, spans, closing)
	if err != nil {
		return nil, nil, err
	}
	if o.Bolt {
		if err := o.AllowSegments(false); err != nil {
			return nil, nil, err
		}
	}
	snaps, skipped, err := o.openSnapshots(log, spans)
	if err != nil {
		return nil, nil, err
	}
	s = &Stores{Log: log, Stable: stable, Snapshot: snaps, ID: o.ID, Skipped: skipped, files: newFileCheck(path, log, snaps)}
	if len(spans) == 0 {
		if err := s.undoHalfBootstrap(); err != nil {
			return nil, nil, fmt.Errorf("reset the term in %s: %w", path, err)
		}
	}
	return s, closing.close, nil
}

// TermKey is the key of the current term in the stable store: keyCurrentTerm in Raft's raft.go.
const TermKey = "CurrentTerm"

// undoHalfBootstrap is called if the log is empty. raft.BootstrapCluster writes term 1, and then the
// first entry. After a crash between the two, Raft would never create the cluster, because it finds a
// term. undoHalfBootstrap therefore resets term 1 to 0. That loses no vote, because elections begin
// with term 2.
func (s *Stores) undoHalfBootstrap() error {
	switch term, err := s.Stable.GetUint64([]byte(TermKey)); {
	case notFound(err):
		return nil
	case err != nil || term != 1:
		return err
	}
	return s.Stable.SetUint64([]byte(TermKey), 0)
}

// openSnapshots opens the snapshots, and checks that the log has all entries that follow them.
// For skipped, see Stores.Skipped.
func (o *Options) openSnapshots(log *checkedLog, spans logSpans) (_ *checkedSnapshots, skipped []string, _ error) {
	files, err := raft.NewFileSnapshotStoreWithLogger(o.Dir, snapshotsRetained, o.Log.Named("snapshot"))
	if err != nil {
		return nil, nil, fmt.Errorf("open snapshots: %w", err)
	}
	snaps := &checkedSnapshots{FileSnapshotStore: files, dir: filepath.Join(o.Dir, snapshotDir)}
	snaps.discard("*") // an earlier process may have left an unfinished snapshot
	start, damaged, err := startIndex(snaps)
	if err != nil {
		return nil, nil, unreadable("snapshots", snaps.dir, err)
	}
	if err := spans.checkComplete(start); err != nil {
		if cause := cmp.Or(checkAccess(snaps.after(start, raft.Log{})), damaged); cause != nil {
			return nil, nil, unreadable("snapshots", snaps.dir, cause)
		}
		return nil, nil, Damaged(log.path, err)
	}
	var logEnd raft.Log
	if len(spans) > 0 {
		if err := log.GetLog(spans[len(spans)-1].last, &logEnd); err != nil {
			return nil, nil, unreadable("log", log.path, err)
		}
	}
	// Fail if a newer snapshot exists but the kernel refuses to open it. It may contain entries
	// that the log lacks, and if the other servers are lost, it is their only copy.
	skipped = snaps.after(start, logEnd)
	if err := checkAccess(skipped); err != nil {
		return nil, nil, unreadable("snapshots", snaps.dir, err)
	}
	// The skipped snapshots can be opened, so damage is the only reason why they were not used.
	// This server can start without their entries: a leader sends only committed entries in a
	// snapshot, so a majority has them.
	for _, dir := range skipped {
		o.Log.Warn("skipped a damaged snapshot; this server lacks its entries until the leader sends them again; check the disk", "path", dir)
	}
	return snaps, skipped, nil
}

// closers are functions that close what was opened, the last one first.
type closers []func() error

func (c *closers) add(f func() error) { *c = append(*c, f) }

func (c *closers) close() error {
	var errs []error
	for i := len(*c) - 1; i >= 0; i-- {
		errs = append(errs, (*c)[i]())
	}
	*c = nil
	return errors.Join(errs...)
}

// openError returns the error for the user if the log at path cannot be opened.
func openError(path string, err error) error {
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return fmt.Errorf("%s is in use by another lockerd: stop that one, or give another --data-dir", filepath.Dir(path))
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("open log: %w (give a --data-dir that this user can write to)", err)
	}
	return unreadable("log", path, err)
}

// unreadable returns the error for the user if the store at path cannot be opened. A full disk, a
// wrong owner or a lack of descriptors does not mean that the store is damaged.
func unreadable(store, path string, err error) error {
	if isHostError(err) {
		return fmt.Errorf("open %s: %w", store, err)
	}
	return Damaged(path, err)
}

// isHostError reports whether the kernel has refused an operation on a file that may be intact.
func isHostError(err error) bool {
	return errors.As(err, new(syscall.Errno)) && !errors.Is(err, fs.ErrNotExist)
}

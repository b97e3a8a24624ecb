// Package diskwatch watches a server's disk, and keeps Raft's log short.
//
// A failed write to the log stops a server, so the [Watch] acts earlier. It knows three states of the free space:
//
//   - With enough space, it takes a snapshot whenever the log has grown by Config.SnapshotBytes.
//   - Below twice Config.MinFree, space is tight. It takes snapshots sooner, and keeps fewer entries, but only
//     if the snapshot itself fits.
//   - Below Config.MinFree, the disk is nearly full. A leader then refuses new locks, and the watch asks it to hand over.
//
// The watch also notices deleted files and writes that hang. It only reports those.
//
// The server calls LogWritten for each applied entry. Once Raft is open, it starts Run and LogHangs in a goroutine each,
// because Run can itself hang on the disk. At most one snapshot is under way at a time.
package diskwatch

import (
	"errors"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// Owner is what a Watch needs from its server.
type Owner interface {
	// CheckFiles returns an error if a file of the server was deleted or replaced.
	CheckFiles() error
	// DiskIsHung reports whether a write to the log hangs. It does not wait for the disk.
	DiskIsHung() bool
	// HandOver begins to pass the leadership to a server with more space, if this server leads. It does not block.
	HandOver()
	// AppliedIndex returns the index of the last entry that Raft has applied.
	AppliedIndex() uint64
	// TakeSnapshot takes a snapshot, and keeps this many entries of the log before it.
	TakeSnapshot(trailing uint64) error
}

// Config has the settings of a Watch, and the parts of the server that it uses.
type Config struct {
	Dir           string // the data directory, or "" if the log is in memory
	MinFree       int64  // with fewer free bytes, the disk is nearly full
	SnapshotBytes int64  // a snapshot is due when the log has grown by this much
	Trailing      uint64 // the entries that stay in the log after a snapshot

	Replica *replica.Replica
	Life    *life.Lifetime
	Log     hclog.Logger
}

// Watch knows the state of one server's disk.
type Watch struct {
	Space raftstore.Space // whether the disk is nearly full

	owner      Owner
	cfg        Config
	volume     atomic.Pointer[health.Disk] // the latest measurement, or nil
	lostFiles  atomic.Pointer[error]       // see checkFiles
	compaction compaction
}

// New returns a watch that has not looked at the disk yet.
func New(owner Owner, cfg Config) *Watch { return &Watch{owner: owner, cfg: cfg} }

// Volume returns the latest measurement of the disk, or the zero value.
func (w *Watch) Volume() health.Disk { return valueOf(&w.volume) }

// LostFiles returns an error while files of the server are deleted or replaced.
func (w *Watch) LostFiles() error { return valueOf(&w.lostFiles) }

// SnapshotFailure returns the error of the last snapshot, or nil.
func (w *Watch) SnapshotFailure() error { return valueOf(&w.compaction.failure) }

func valueOf[T any](p *atomic.Pointer[T]) (value T) {
	if v := p.Load(); v != nil {
		value = *v
	}
	return value
}

// Run checks the server's files, and measures the free space. While the disk is nearly full, a leader
// refuses new holds and tries to hand leadership to another server. It also ends the warning of a flaw that has passed.
func (w *Watch) Run() {
	t := time.NewTicker(raftstore.CheckEvery)
	defer t.Stop()
	for {
		select {
		case <-w.cfg.Life.Context().Done():
			return
		case <-t.C:
		}
		if w.cfg.Dir != "" {
			w.checkFiles()
			w.measureSpace()
		}
		w.cfg.Replica.Recheck()
		if w.Space.IsLow() {
			w.owner.HandOver()
		}
	}
}

func (w *Watch) measureSpace() {
	var s unix.Statfs_t
	if err := unix.Statfs(w.cfg.Dir, &s); err != nil {
		if w.lostFiles.Load() == nil { // otherwise checkFiles has logged the cause
			w.cfg.Log.Warn("cannot measure the free disk space", "path", w.cfg.Dir, "error", err)
		}
		return
	}
	free, needed := int64(s.Bavail)*s.Bsize, w.cfg.MinFree
	w.volume.Store(&health.Disk{Size: int64(s.Blocks) * s.Bsize, Free: free, Inodes: s.Files, FreeInodes: s.Ffree, MinFree: needed})
	if w.compactEarly(free) && !w.Space.IsLow() {
		needed /= 2 // see first how much space the snapshot frees
	}
	if w.Space.Set(free, free < needed) {
		w.cfg.Log.Error("disk nearly full: while this node leads, new locks are refused until there is space", "free_bytes", free, "wanted_bytes", w.cfg.MinFree)
	}
}

// checkFiles notices that the files in the data directory were deleted or replaced. The server goes on,
// because its memory may have the last copy of the table.
func (w *Watch) checkFiles() {
	err := w.owner.CheckFiles()
	wasIntact := w.lostFiles.Load() == nil
	switch {
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE), errors.Is(err, syscall.ENOMEM):
		// These errors say nothing about the files.
	case err != nil:
		w.lostFiles.Store(&err)
		if wasIntact {
			w.cfg.Log.Error("files of this server were deleted or replaced: run lockctl snapshot save before you stop any server", "error", err)
		}
	case !wasIntact:
		w.lostFiles.Store(nil)
		w.cfg.Log.Info("the files of this server are in place again", "path", w.cfg.Dir)
	}
}

// LogHangs notices when the disk hangs. It makes no call that could wait for that disk.
func (w *Watch) LogHangs() {
	for was := false; w.cfg.Life.Context().Err() == nil; _ = ctxtime.Sleep(w.cfg.Life.Context(), raftstore.CheckEvery) {
		hung := w.owner.DiskIsHung()
		switch {
		case hung && !was:
			w.cfg.Log.Error("a write to the log hangs: this server neither leads nor votes until its disk answers", "for", raftstore.HangTime, "path", w.cfg.Dir)
		case was && !hung:
			w.cfg.Log.Info("the disk answers again", "path", w.cfg.Dir)
		}
		was = hung
	}
}

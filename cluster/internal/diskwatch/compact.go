package diskwatch

import (
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// While disk space is tight, these replace Config.SnapshotBytes and Config.Trailing.
	tightBytes    = 4 << 20
	tightTrailing = 64

	// compactPause follows a snapshot that has failed, or that would not have been worth its space.
	compactPause = 10 * time.Second

	// unreadablePause follows a snapshot that could not be read back. Its cause seldom passes soon.
	unreadablePause = time.Minute
)

// compaction is the state of the snapshots that shorten a server's log.
type compaction struct {
	written atomic.Int64 // bytes written to the log since the last snapshot
	running atomic.Bool  // a snapshot is being taken
	failure atomic.Pointer[error]

	// Only the goroutine that has set running uses these.
	trimmed   bool // the last snapshot has kept only tightTrailing entries
	notBefore time.Time
}

// LogWritten takes a snapshot when enough has been written since the last one.
func (w *Watch) LogWritten(size int) {
	if w.compaction.written.Add(int64(size)) >= int64(w.cfg.SnapshotBytes) {
		w.CompactSoon(w.cfg.Trailing)
	}
}

// CompactSoon runs compact in the background, unless a snapshot is under way.
func (w *Watch) CompactSoon(trailing uint64) {
	c := &w.compaction
	if c.running.CompareAndSwap(false, true) {
		w.cfg.Life.Run(func() {
			defer c.running.Store(false)
			w.compact(trailing)
		})
	}
}

// compactEarly starts a snapshot if space is tight and the log can shrink, or if the last snapshot has
// failed. It reports whether a snapshot is under way.
//
// With --log-store bolt, a short log stops the growth of the file, but frees no space.
func (w *Watch) compactEarly(free int64) bool {
	c, tight := &w.compaction, free/2 < w.cfg.MinFree
	retry := c.failure.Load() != nil
	if !tight && !retry || !c.running.CompareAndSwap(false, true) {
		return c.running.Load()
	}
	longTrail := !c.trimmed && w.owner.AppliedIndex() > 4*w.fewEntries()
	if time.Now().Before(c.notBefore) || !retry && !longTrail && c.written.Load() < tightBytes {
		c.running.Store(false)
		return false
	}
	w.cfg.Life.Run(func() {
		defer c.running.Store(false)
		// The snapshot of a large table must not fill the disk: a failed write to the log stops the server.
		switch size := w.snapshotSize(); {
		case size+tightBytes > free/2, !retry && size > max(c.written.Load(), tightBytes):
			c.notBefore = time.Now().Add(compactPause)
		case tight:
			w.compact(w.fewEntries())
		default:
			w.compact(w.cfg.Trailing)
		}
	})
	return true
}

// snapshotSize returns how many bytes a snapshot of the table would have.
func (w *Watch) snapshotSize() (size int64) {
	_, table := w.cfg.Replica.Capture()
	defer func() { _ = recover() }()        // the snapshot itself reports a panic of the encoder
	_ = table.Encode(func(b []byte) error { // it fails only if this function does
		size += int64(len(b))
		return nil
	})
	return size
}

// compact takes a snapshot, and keeps this many entries of the log before it.
func (w *Watch) compact(trailing uint64) {
	c := &w.compaction
	c.written.Store(0)
	err := w.owner.TakeSnapshot(trailing)
	c.trimmed = err == nil && trailing == w.fewEntries()
	if err == nil {
		c.failure.Store(nil)
		return
	}
	c.notBefore = time.Now().Add(compactPause)
	if unreadable := w.cfg.Replica.Unreadable(); unreadable != nil {
		err, c.notBefore = unreadable, time.Now().Add(unreadablePause)
	}
	// Raft has no value for its error after a change of the servers: see takeSnapshot in its snapshot.go.
	tooEarly := errors.Is(err, raft.ErrNothingNewToSnapshot) || strings.HasPrefix(err.Error(), "cannot take snapshot now")
	if !tooEarly && w.cfg.Life.Context().Err() == nil {
		c.failure.Store(&err)
		w.cfg.Log.Error("snapshot failed: the log grows until a later one succeeds", "error", err)
	}
}

// fewEntries is how many entries stay in the log while space is tight.
func (w *Watch) fewEntries() uint64 { return min(w.cfg.Trailing, tightTrailing) }

package cluster

import (
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// While disk space is tight, these replace Config.SnapshotBytes and trailingLogs.
	tightBytes    = 4 << 20
	tightTrailing = min(trailingLogs, 64)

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

// logWritten takes a snapshot when enough has been written since the last one.
func (srv *server) logWritten(size int) {
	if srv.compaction.written.Add(int64(size)) >= int64(srv.cfg.SnapshotBytes) {
		srv.compactSoon(trailingLogs)
	}
}

// compactSoon runs compact in the background, unless a snapshot is under way.
func (srv *server) compactSoon(trailing uint64) {
	c := &srv.compaction
	if c.running.CompareAndSwap(false, true) {
		srv.life.Run(func() {
			defer c.running.Store(false)
			srv.compact(trailing)
		})
	}
}

// compactEarly starts a snapshot if space is tight and the log can shrink, or if the last snapshot has
// failed. It reports whether a snapshot is under way.
func (srv *server) compactEarly(free int64) bool {
	c, tight := &srv.compaction, free/2 < srv.cfg.MinFreeBytes
	retry := c.failure.Load() != nil
	if !tight && !retry || !c.running.CompareAndSwap(false, true) {
		return c.running.Load()
	}
	longTrail := !c.trimmed && srv.raft.AppliedIndex() > 4*tightTrailing
	if time.Now().Before(c.notBefore) || !retry && !longTrail && c.written.Load() < tightBytes {
		c.running.Store(false)
		return false
	}
	srv.life.Run(func() {
		defer c.running.Store(false)
		// The snapshot of a large table must not fill the disk: a failed write to the log stops the server.
		switch size := srv.snapshotSize(); {
		case size+tightBytes > free/2, !retry && size > max(c.written.Load(), tightBytes):
			c.notBefore = time.Now().Add(compactPause)
		case tight:
			srv.compact(tightTrailing)
		default:
			srv.compact(trailingLogs)
		}
	})
	return true
}

// snapshotSize returns how many bytes a snapshot of the table would have.
func (srv *server) snapshotSize() (size int64) {
	_, table := srv.replica.Capture()
	defer func() { _ = recover() }()        // the snapshot itself reports a panic of the encoder
	_ = table.Encode(func(b []byte) error { // it fails only if this function does
		size += int64(len(b))
		return nil
	})
	return size
}

// compact takes a snapshot, and keeps this many entries of the log before it.
func (srv *server) compact(trailing uint64) {
	c := &srv.compaction
	c.written.Store(0)
	conf := srv.raft.ReloadableConfig()
	conf.TrailingLogs = trailing
	err := srv.raft.ReloadConfig(conf)
	if err == nil {
		err = srv.raft.Snapshot().Error()
	}
	c.trimmed = err == nil && trailing == tightTrailing
	if err == nil {
		c.failure.Store(nil)
		return
	}
	c.notBefore = time.Now().Add(compactPause)
	if unreadable := srv.replica.Unreadable(); unreadable != nil {
		err, c.notBefore = unreadable, time.Now().Add(unreadablePause)
	}
	// Raft has no value for its error after a change of the servers: see takeSnapshot in its snapshot.go.
	tooEarly := errors.Is(err, raft.ErrNothingNewToSnapshot) || strings.HasPrefix(err.Error(), "cannot take snapshot now")
	if !tooEarly && srv.life.Context().Err() == nil {
		c.failure.Store(&err)
		srv.log.Error("snapshot failed: the log grows until a later one succeeds", "error", err)
	}
}

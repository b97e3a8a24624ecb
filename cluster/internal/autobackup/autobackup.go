// Package autobackup saves the lock table at regular times, and removes old backups.
//
// A file's name contains the node's name and the last characters of the cluster's id, and a node
// removes only the files that match both. So several nodes can share a directory. The id also
// protects the backups after a loss of data: the cluster then starts with a new id, and leaves the
// files of the old cluster alone.
package autobackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/host/atomicfile"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

const (
	timeFormat = "20060102T150405Z"
	suffix     = ".backup"

	// retryEvery is the longest pause after a failure.
	retryEvery = 30 * time.Second
)

var (
	errCannotRemove = errors.New("cannot remove old backups")
	errNoTable      = errors.New("read the table")
	errFuture       = errors.New("the latest automatic backup has a time in the future, because the clock was set back; a new backup follows within a minute")
)

// Config says where backups go, and how often.
type Config struct {
	Dir   string        // it is created if it does not exist; "" means no automatic backups
	Every time.Duration // default 1 h
	Keep  int           // how many backups stay; default 48
}

// Schedule makes the automatic backups of a node.
type Schedule struct {
	Config
	Log     hclog.Logger
	Capture func(context.Context) (backup.Header, *fsm.Snapshot, error)

	mu     sync.Mutex
	last   time.Time
	failed error
}

// State returns the time of the latest backup, and the error of the latest attempt. The error says
// whether the backup has failed, or only the removal of old backups. A time in the future proves nothing, so
// State then returns no time and an error.
func (s *Schedule) State() (last time.Time, failed error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last.After(time.Now()) {
		return time.Time{}, cmp.Or(s.failed, errFuture)
	}
	return s.last, s.failed
}

// CannotSave reports whether the latest attempt has got a table, and has failed to save it.
func (s *Schedule) CannotSave() bool {
	_, err := s.State()
	return err != nil && !errors.Is(err, errCannotRemove) && !errors.Is(err, errNoTable) && !errors.Is(err, errFuture)
}

// Run makes backups until ctx ends.
func (s *Schedule) Run(ctx context.Context) {
	for s.Dir != "" && ctx.Err() == nil {
		last, err := s.saveIfDue(ctx)
		if ctx.Err() != nil {
			return
		}
		s.record(last, err)
		wait := s.Every
		if !last.IsZero() {
			wait = min(wait, time.Until(last.Add(s.Every)))
		}
		if err != nil {
			wait = min(wait, retryEvery)
		}
		rest(ctx, wait, last)
	}
}

// rest waits for the time d. It returns earlier if the clock is set back to before the last backup.
func rest(ctx context.Context, d time.Duration, last time.Time) {
	for ; d > 0 && ctx.Err() == nil; d -= retryEvery {
		_ = ctxtime.Sleep(ctx, min(d, retryEvery))
		if last.After(time.Now()) {
			return
		}
	}
}

// record stores the results of saveIfDue. It logs a failure only if the previous attempt did not
// fail in the same step.
func (s *Schedule) record(last time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	removalFailed := errors.Is(s.failed, errCannotRemove)
	saveFailed := s.failed != nil && !removalFailed
	switch {
	case last.IsZero():
		if !saveFailed {
			s.Log.Error("the automatic backup failed; will retry", "error", err)
		}
		s.failed = fmt.Errorf("the automatic backup failed: %w", err)
	case err != nil:
		if !removalFailed {
			s.Log.Warn("cannot remove old backups; will retry", "error", err)
		}
		s.last, s.failed = last, fmt.Errorf("%w: %w", errCannotRemove, err)
	default:
		s.last, s.failed = last, nil
	}
}

// saveIfDue makes a backup if the newest one is at least Every old, and returns the time of the
// newest. Without this check, each start would make a backup, and a node in a restart loop would
// push out all older ones. The time is zero if the backup has failed. An error together with a time
// means that old backups could not be removed.
func (s *Schedule) saveIfDue(ctx context.Context) (time.Time, error) {
	h, table, err := s.Capture(ctx)
	if err != nil {
		return time.Time{}, fmt.Errorf("%w: %w", errNoTable, err)
	}
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return time.Time{}, err
	}
	prefix := fmt.Sprintf("%s-%s-", url.PathEscape(h.Node), h.Cluster[max(len(h.Cluster)-8, 0):])
	path := func(t time.Time) string { return filepath.Join(s.Dir, prefix+t.UTC().Format(timeFormat)+suffix) }
	times, err := s.list(prefix, h.Time)
	if err != nil {
		return time.Time{}, err
	}
	if s.isDue(times, h.Time) {
		now := h.Time.Truncate(time.Second)
		if err := backup.SaveContext(ctx, path(now), h, table); err != nil {
			return time.Time{}, err
		}
		s.Log.Debug("backup saved", "file", path(now))
		times = slices.CompactFunc(append(times, now), time.Time.Equal)
	}
	for _, t := range times[:max(len(times)-s.Keep, 0)] {
		err = errors.Join(err, os.Remove(path(t)))
	}
	return times[len(times)-1], err
}

// isDue reports whether the backups with these times are too old. A file from a clock that was ahead looks
// new when its time comes. So only the first attempt trusts a file that this Schedule does not know.
func (s *Schedule) isDue(times []time.Time, now time.Time) bool {
	if len(times) == 0 {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	newest := times[len(times)-1]
	trusted := s.last.IsZero() || s.last.Equal(newest)
	return !trusted || now.Sub(newest) >= s.Every
}

// list returns the times of this node's backups, the oldest first. It leaves out times after
// now, which come from a wrong clock. It removes the unfinished files that a crash has left.
func (s *Schedule) list(prefix string, now time.Time) (times []time.Time, err error) {
	entries, err := os.ReadDir(s.Dir) // sorted by name
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), atomicfile.TempPrefix+prefix) {
			_ = os.Remove(filepath.Join(s.Dir, e.Name())) // if this fails, the next call tries again
		}
		if rest, ok := strings.CutPrefix(e.Name(), prefix); ok {
			if t, err := time.Parse(timeFormat+suffix, rest); err == nil && !t.After(now) {
				times = append(times, t)
			}
		}
	}
	return times, err
}

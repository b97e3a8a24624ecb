package raftstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

// openLog opens the log: in raft.db if o.Bolt is set, and otherwise in the segment files of raft-wal.
// If the log is in the other place, openLog first moves it. The parameter old is the log in raft.db,
// and spans lists its entries.
//
// The log is in the segments if the file segments.json (the list) exists, and otherwise in raft.db.
// A move to the segments writes the list only after the segments have all entries. A move back
// removes the list only after raft.db has all entries. So one of the two places always has the
// whole log, even if the machine dies during a move. The next Open removes what is left at the
// other place.
func (o *Options) openLog(old *checkedLog, spans logSpans, closing *closers) (*checkedLog, logSpans, error) {
	dir := filepath.Join(o.Dir, SegmentDir)
	list := &segmentMeta{path: filepath.Join(dir, segmentList)}
	_, err := os.Stat(list.path)
	switch {
	case engine == nil && (err == nil || !o.Bolt):
		return nil, nil, errNoEngine
	case err == nil:
	case !errors.Is(err, fs.ErrNotExist):
		return nil, nil, fmt.Errorf("open log: %w", err)
	case o.Moved:
		return nil, nil, Damaged(list.path, fmt.Errorf("%w, although the log is in segments", ErrGone))
	default:
		if err := spans.checkReadable(old); err != nil {
			return nil, nil, Damaged(old.path, err)
		}
		if o.Bolt {
			return old, spans, os.RemoveAll(dir) // an unfinished move may have left it
		}
		if err := o.toSegments(old, spans, list); err != nil {
			return nil, nil, fmt.Errorf("move the log from %s to %s: %w (no data is lost: correct this and start lockerd again, or start it with --log-store bolt, which leaves the log where it is)", LogFile, dir, err)
		}
	}

	log, s, err := o.openMoved(list)
	if err != nil {
		return nil, nil, err
	}
	now, err := log.checkSegments(s)
	if err == nil {
		err = deleteAll(old.LogStore)
	}
	if err == nil && o.Bolt {
		if err = errors.Join(o.toBolt(log, old, now, list), s.Close()); err == nil {
			err = os.RemoveAll(dir)
		}
		log = old
	} else {
		closing.add(s.Close)
		if err == nil && !o.Moved {
			err = o.SetMoved(true)
		}
	}
	if err != nil {
		return nil, nil, fmt.Errorf("open log: %w", err)
	}
	return log, now, nil
}

// openMoved opens the log in segments.
func (o *Options) openMoved(list *segmentMeta) (*checkedLog, *segments, error) {
	dir := filepath.Dir(list.path)
	if err := list.cleanTail(); err != nil {
		return nil, nil, unreadable("log", list.path, err)
	}
	s, err := openSegments(dir, list, o.Log)
	if err == nil {
		err = atomicfile.SyncDir(dir) // raft-wal does this only for a segment that it has just made
	}
	if err != nil {
		return nil, nil, unreadable("log", dir, err)
	}
	return &checkedLog{s, dir}, s, nil
}

// checkSegments verifies all entries, and returns the range of their indexes.
func (c *checkedLog) checkSegments(s *segments) (logSpans, error) {
	first, err := c.FirstIndex()
	if err != nil {
		return nil, err
	}
	last, err := c.LastIndex()
	if err != nil {
		return nil, err
	}
	end, err := s.end.get()
	if err != nil {
		return nil, err
	}
	if last < end {
		return nil, Damaged(c.path, fmt.Errorf("it ends with entry %d, although it had entry %d", last, end))
	}
	if last == 0 {
		return nil, nil
	}
	spans := logSpans{{first, last}}
	return spans, spans.checkReadable(c)
}

// toSegments copies the log from raft.db to new segments.
func (o *Options) toSegments(old *checkedLog, spans logSpans, list *segmentMeta) error {
	dir := filepath.Dir(list.path)
	if err := errors.Join(o.AllowSegments(true), os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return err
	}
	state := types.PersistentState{}
	s, err := openSegments(dir, &segmentMeta{path: list.path, deferred: &state}, o.Log)
	if err != nil {
		return err
	}
	// Copy only the last span. Raft does not need the earlier spans, because they are older than
	// the snapshot that it starts from: see logSpans.
	if n := len(spans); n > 0 {
		err = copyLog(s, old.LogStore, spans[n-1])
	}
	if err = errors.Join(err, s.end.f.Sync(), s.Close()); err != nil {
		return err
	}
	if err := errors.Join(atomicfile.SyncDir(dir), atomicfile.SyncDir(o.Dir)); err != nil {
		return err
	}
	return list.CommitState(state)
}

// toBolt copies the log from the segments to raft.db, which has no entries, and then removes the
// list of the segments.
func (o *Options) toBolt(log, old *checkedLog, spans logSpans, list *segmentMeta) error {
	for _, s := range spans {
		if err := copyLog(old.LogStore, log.LogStore, s); err != nil {
			return err
		}
	}
	if err := o.SetMoved(false); err != nil {
		return err
	}
	return errors.Join(os.Remove(list.path), atomicfile.SyncDir(filepath.Dir(list.path)))
}

// copyBytes is about how much copyLog writes at a time.
const copyBytes = 1 << 20

// copyLog copies entries with their checksums.
func copyLog(to, from raft.LogStore, span logSpan) error {
	var batch []*raft.Log
	size := 0
	for i := span.First; i <= span.last; i++ {
		l := new(raft.Log)
		if err := from.GetLog(i, l); err != nil {
			return err
		}
		batch, size = append(batch, l), size+len(l.Data)
		if size >= copyBytes || i == span.last {
			if err := to.StoreLogs(batch); err != nil {
				return err
			}
			batch, size = nil, 0
		}
	}
	return nil
}

// deleteAll deletes all entries.
func deleteAll(log raft.LogStore) error {
	first, err := log.FirstIndex()
	if err != nil || first == 0 {
		return err
	}
	last, err := log.LastIndex()
	if err != nil {
		return err
	}
	return log.DeleteRange(first, last)
}

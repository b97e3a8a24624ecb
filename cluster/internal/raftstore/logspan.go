package raftstore

import (
	"encoding/binary"
	"fmt"

	"github.com/hashicorp/raft"
)

// logSpans lists the entries in a log, as ranges of indexes in ascending order.
//
// From the newest snapshot onwards, Raft's log has no gaps. Below the snapshot's index it may have
// gaps, or no entries at all: a server that receives a snapshot keeps its older entries, and continues
// the log after the snapshot (compactLogs in Raft). If the log is wrapped in a FollowingLog, the next
// append drops the entries before the gap.
type logSpans []logSpan

type logSpan struct{ First, last uint64 }

// note adds the next entry's index. key is that index, as bbolt stores it in the log's bucket.
func (s *logSpans) note(key []byte) error {
	if len(key) != 8 {
		return fmt.Errorf("the log has a key of %d bytes, want 8", len(key))
	}
	index := binary.BigEndian.Uint64(key)
	n := len(*s)
	switch {
	case index == 0 || n > 0 && index <= (*s)[n-1].last:
		return fmt.Errorf("entry %d is out of order", index)
	case n > 0 && index == (*s)[n-1].last+1:
		(*s)[n-1].last = index
	default:
		*s = append(*s, logSpan{index, index})
	}
	return nil
}

// checkComplete returns an error if the log has a gap after the snapshot that Raft starts
// from. The error names the first missing entry. The parameter snapshot is the index of that
// snapshot. It is 0 if there is no snapshot, and then the log must begin with entry 1.
func (s logSpans) checkComplete(snapshot uint64) error {
	next := snapshot + 1
	covered := "there is no snapshot"
	if snapshot > 0 {
		covered = fmt.Sprintf("the snapshot ends with entry %d", snapshot)
	}
	for _, span := range s {
		switch {
		case span.last < next:
		case span.First > next:
			return fmt.Errorf("entry %d is missing: %s, and the next entry in the log is %d", next, covered, span.First)
		default:
			next = span.last + 1
		}
	}
	return nil
}

// checkReadable reads every entry before Raft does. If Raft were the first to find damage, one
// of its goroutines would panic, and lockerd cannot catch that.
func (s logSpans) checkReadable(log raft.LogStore) error {
	var l raft.Log
	for _, span := range s {
		for i := span.First; i <= span.last; i++ {
			if err := log.GetLog(i, &l); err != nil {
				return fmt.Errorf("entry %d: %w", i, err)
			}
		}
	}
	return nil
}

// startIndex returns the index of the snapshot that Raft will start from, which is the newest
// undamaged one. The index is 0 if there are no snapshots. If a newer snapshot is damaged, the
// second result says what is wrong with it. In that case, the log may lack the entries that the
// newer snapshot covered.
func startIndex(snaps raft.SnapshotStore) (index uint64, damaged, err error) {
	all, err := snaps.List()
	if err != nil {
		return 0, nil, err
	}
	// Like Raft, try the newest snapshot first. The list is sorted by term, then by index.
	for _, listed := range all {
		meta, r, err := snaps.Open(listed.ID)
		if err == nil {
			return meta.Index, damaged, r.Close()
		}
		if damaged == nil {
			damaged = fmt.Errorf("%s: %w", listed.ID, err)
		}
	}
	if len(all) > 0 {
		return 0, nil, fmt.Errorf("no snapshot can be read: %w", damaged)
	}
	return 0, nil, nil
}

// FollowingLog is a log without gaps: each entry directly follows the previous one. After another
// server has sent a snapshot, the index of the next entry may be much higher than that of the last
// old entry. FollowingLog then deletes the old entries. It is possible that they were never committed.
// If this server kept them and became the leader, it could send them to a follower whose log ends
// before the gap.
type FollowingLog struct{ *raft.LogCache }

// IsMonotonic implements raft.MonotonicLogStore. It returns false, so that Raft does not delete the
// whole log when it gets a snapshot. StoreLogs deletes the old entries instead, if there would be a
// gap.
//
// If IsMonotonic returned true, Raft would delete the log, but still remember the index of the last
// entry. If that index is higher than the snapshot's, Raft would append after that index. The log
// would then have a gap between the snapshot and the new entries.
func (FollowingLog) IsMonotonic() bool { return false }

// StoreLog implements raft.LogStore.
func (f FollowingLog) StoreLog(l *raft.Log) error { return f.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (f FollowingLog) StoreLogs(ls []*raft.Log) error {
	if len(ls) == 0 {
		return nil
	}
	last, err := f.LastIndex()
	if err != nil {
		return fmt.Errorf("find the end of the log: %w", err)
	}
	if last != 0 && ls[0].Index > last+1 {
		first, err := f.FirstIndex()
		if err != nil {
			return fmt.Errorf("find the start of the log: %w", err)
		}
		if err := f.DeleteRange(first, last); err != nil {
			return fmt.Errorf("delete the log entries that a snapshot has replaced: %w", err)
		}
	}
	// On a leader, each entry is a field of Raft's future. The cache must not keep that alive, with all
	// results and events of the entry.
	copies := make([]*raft.Log, len(ls))
	for i, l := range ls {
		copies[i] = new(*l)
	}
	return f.LogCache.StoreLogs(copies)
}

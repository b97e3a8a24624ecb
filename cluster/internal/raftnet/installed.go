package raftnet

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// installed describes the last entry of the latest snapshot that Raft has restored. Its methods
// keep a follower from rejecting the entries that follow the snapshot.
//
// The leader's next AppendEntries request names that entry in PrevLogEntry. If the follower's log
// ends at or after that index, Raft.appendEntries looks for the entry in the log, not in the snapshot.
// Raft then rejects the request in two cases, and the leader sends the same snapshot for ever:
//
//   - The log begins after the entry. This happens if the leader repeats the request, because the
//     answer was lost: the log then contains only the entries that follow the snapshot.
//   - The log has a different entry at that index, which was never committed
//     (https://github.com/hashicorp/raft/issues/697).
type installed struct{ index, term uint64 }

// restored describes the snapshot that r has started with. Without one, the index is 0.
func restored(r *raft.Raft) (s installed, err error) {
	stats := r.Stats()
	_, err = fmt.Sscan(stats["last_snapshot_index"]+" "+stats["last_snapshot_term"], &s.index, &s.term)
	return s, err
}

// skipCheck clears PrevLogEntry in req if the snapshot ends with that entry, so that Raft does not
// look for it in the log. Raft still compares the entries of req with its log, and replaces those
// that differ.
func (s installed) skipCheck(req *raft.AppendEntriesRequest) {
	if s.index == 0 || req.PrevLogEntry != s.index || req.PrevLogTerm != s.term {
		return
	}
	req.PrevLogEntry, req.PrevLogTerm = 0, 0
	// Commit no further than the entries of req. The log may have later entries, which have not
	// been compared with the leader's yet.
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, s.index+uint64(len(req.Entries)))
}

// dropConflict deletes the log up to the snapshot's last index, if the log's entry at that index has a
// different term. Such a log contains entries that were never committed, and this server could send
// them to others if it became the leader.
func (s installed) dropConflict(log raft.LogStore) error {
	if s.index == 0 {
		return nil
	}
	var last raft.Log
	switch err := log.GetLog(s.index, &last); {
	case errors.Is(err, raft.ErrLogNotFound):
		return nil
	case err != nil || last.Term == s.term:
		return err
	}
	first, err := log.FirstIndex()
	if err != nil {
		return err
	}
	return log.DeleteRange(first, s.index)
}

package raftnet

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// installed describes the last entry of the latest snapshot that Raft has restored.
//
// The leader's next request names that entry as the previous one. If the follower's log reaches
// that index, Raft.appendEntries compares the request with the log and ignores the snapshot.
// But the log may begin after the entry: the follower has appended the request once already, and
// its answer was lost. Or the log may hold another entry there, which was never committed
// (https://github.com/hashicorp/raft/issues/697). Raft would reject the request, and the leader
// would send the same snapshot again and again.
type installed struct{ index, term uint64 }

// restored describes the snapshot that r has started with. Without one, the index is 0.
func restored(r *raft.Raft) (s installed, err error) {
	stats := r.Stats()
	_, err = fmt.Sscan(stats["last_snapshot_index"]+" "+stats["last_snapshot_term"], &s.index, &s.term)
	return s, err
}

// skipCheck removes the previous entry from req if the snapshot ends with that entry. Raft still
// compares the entries of req with its log, and replaces those that differ.
func (s installed) skipCheck(req *raft.AppendEntriesRequest) {
	if s.index == 0 || req.PrevLogEntry != s.index || req.PrevLogTerm != s.term {
		return
	}
	req.PrevLogEntry, req.PrevLogTerm = 0, 0
	// Raft would commit up to the end of its log, but later entries have not been compared yet.
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, s.index+uint64(len(req.Entries)))
}

// dropConflict deletes the log up to the end of the snapshot, if the two disagree. If this server
// later became the leader, it could otherwise send entries that were never committed.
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

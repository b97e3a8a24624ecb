package raftnet

import "github.com/hashicorp/raft"

// Leader returns the leader that r knows, and its term.
//
// Raft has no call that reads both at once, so Leader reads the term before and after the leader.
// If the term has not changed, the leader belongs to that term, because Raft forgets a leader
// before it begins the next term.
func Leader(r *raft.Raft) (leader raft.Server, term uint64) {
	for {
		term = r.CurrentTerm()
		leader.Address, leader.ID = r.LeaderWithID()
		if r.CurrentTerm() == term {
			return leader, term
		}
	}
}

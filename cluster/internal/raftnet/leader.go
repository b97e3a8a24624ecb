package raftnet

import "github.com/hashicorp/raft"

// Leader returns the leader that r knows, and its term. The parameter self is r's own server.
//
// Raft has no call that reads both at once, so Leader reads the term before and after the leader.
// If the term has not changed, the leader belongs to that term, because Raft forgets a leader
// before it begins the next term.
//
// But a heartbeat of the old leader that arrives during an election can make Raft record that
// server again (Raft.appendEntries). This can even happen just after the election, because the
// transport handles heartbeats beside Raft's main loop (Transport.SetHeartbeatHandler). On a
// follower, the next heartbeat corrects it. A leader gets no heartbeats, so Leader corrects it.
func Leader(r *raft.Raft, self raft.Server) (leader raft.Server, term uint64) {
	for {
		term = r.CurrentTerm()
		leader.Address, leader.ID = r.LeaderWithID()
		if leader.ID != "" && leader.ID != self.ID && r.State() == raft.Leader {
			leader = self
		}
		if r.CurrentTerm() == term {
			return leader, term
		}
	}
}

package raftnet

import "github.com/hashicorp/raft"

// SetHeartbeatHandler implements raft.Transport. Raft's handler is not safe, so this method ignores it.
//
// That handler would run Raft.appendEntries concurrently with Raft's main loop, and change the term
// without a lock. A server that has just won an election could then write entries with the term of
// the next leader, and the logs would differ permanently
// (https://github.com/hashicorp/raft/issues/695). A delayed handler could also set the term back.
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {}

// answerHeartbeats makes the transport answer the heartbeats of r's current term by itself. Otherwise a
// slow disk could block the main loop of r and delay the answers, and the leader would step down.
//
// The answer says only that this server has not begun a later term. Raft raises its term before
// it votes (Raft.requestVote, Raft.electSelf), so it is enough to read the term.
func (t *Transport) answerHeartbeats(r *raft.Raft) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		req, ok := rpc.Command.(*raft.AppendEntriesRequest)
		if !ok || r.State() != raft.Follower || req.Term != r.CurrentTerm() || t.diskWorks().Err() != nil {
			t.deliver(rpc)
			return
		}
		// Also pass a copy of the heartbeat to Raft, so that it starts no election. If another
		// request is already waiting, drop the copy: Raft also counts every successful append as
		// contact with the leader.
		select {
		case t.requests <- raft.RPC{Command: req, RespChan: make(chan raft.RPCResponse, 1)}:
		default:
		}
		rpc.Respond(&raft.AppendEntriesResponse{Term: req.Term, Success: true}, nil)
	})
}

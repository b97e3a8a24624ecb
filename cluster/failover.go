package cluster

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// candidateGap is the time from one voter's election to the next voter's, after the leader has died. It
// keeps the voters from splitting the vote, and is long enough for an election on a busy machine.
const candidateGap = 150 * time.Millisecond

// serverDied is called when a server's process has ended. A link detects that when the server's port
// refuses connections, or when another process answers there. If that server was the leader, the voters
// do not wait for the heartbeat timeout. They start elections at once, one after the other in the order
// of their ids, until one wins. A voter whose log is behind loses.
//
// To start an election, a voter sends itself TimeoutNow, the message with which a leader hands
// over. If the leader is alive after all, this costs only an election.
func (n *Node) serverDied(id string) {
	// Raft may already have forgotten the leader, because another voter noticed the death first and
	// asked for votes. That voter may lose, so this node must still become a candidate.
	lead := n.leader().ID
	wasLeader := lead == id || lead == "" && n.elections.LostWithin(id, candidateGap)
	if n.raft == nil || !wasLeader {
		return
	}
	var voters []string
	for _, s := range n.raftServers() {
		if s.Suffrage == raft.Voter && string(s.ID) != id {
			voters = append(voters, string(s.ID))
		}
	}
	slices.Sort(voters)
	rank := slices.Index(voters, n.id)
	if rank < 0 {
		return
	}
	n.run(func() { n.standForElection(id, time.Duration(rank)*candidateGap) })
}

// standForElection waits, and then makes this node a candidate if there is no new leader.
func (n *Node) standForElection(dead string, delay time.Duration) {
	pause(n.ctx, delay)
	if n.ctx.Err() != nil {
		return
	}
	if _, id := n.raft.LeaderWithID(); id != "" && string(id) != dead || n.raft.State() != raft.Follower || !n.elections.Allow() {
		return
	}
	n.log.Info("the leader's process has ended: starting an election", "leader", dead)
	n.campaign()
}

// leadAlone makes this node the leader at once if it is the only server in Raft's
// configuration, learners included. Without this call, Raft would first wait for the heartbeat
// of another leader.
func (n *Node) leadAlone() {
	if s := n.raftServers(); len(s) == 1 && string(s[0].ID) == n.id {
		n.campaign()
	}
}

// campaign makes this server start an election now.
func (n *Node) campaign() {
	var resp raft.TimeoutNowResponse
	self := raft.ServerID(n.id)
	req := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax,
		ID:              []byte(self),
		Addr:            n.trans.EncodePeer(self, raft.ServerAddress(n.addr)),
	}}
	if err := n.trans.TimeoutNow(self, raft.ServerAddress(n.addr), req, &resp); err != nil {
		n.log.Warn("cannot start an election now; Raft starts one after the heartbeat timeout", "error", err)
	}
}

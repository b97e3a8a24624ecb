package cluster

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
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
func (srv *server) serverDied(id string) {
	srv.peers.SignalChange() // a leader that waits for this server to reconnect can stop waiting

	// Raft may already have forgotten the leader, because another voter noticed the death first and
	// asked for votes. That voter may lose, so this node must still become a candidate.
	lead := srv.router.leader().ID
	wasLeader := lead == id || lead == "" && srv.elections.LostWithin(id, candidateGap)
	if !wasLeader {
		return
	}
	var voters []string
	for _, s := range srv.raftServers() {
		if s.Suffrage == raft.Voter && string(s.ID) != id {
			voters = append(voters, string(s.ID))
		}
	}
	slices.Sort(voters)
	rank := slices.Index(voters, srv.self.id)
	if rank < 0 {
		return
	}
	srv.life.Run(func() {
		srv.awaitTurn(rank, len(voters))
		srv.standForElection(id)
	})
}

// awaitTurn gives the voters of lower rank time for their elections. If only two voters are left,
// each needs the other's vote, so a refusal ends the wait.
func (srv *server) awaitTurn(rank, voters int) {
	turn := time.Now().Add(time.Duration(rank) * candidateGap)
	for srv.life.Context().Err() == nil && time.Now().Before(turn) {
		if voters == 2 && srv.elections.RefusedWithin(candidateGap) {
			return
		}
		_ = ctxtime.Sleep(srv.life.Context(), 2*time.Millisecond)
	}
}

// standForElection makes this node a candidate if there is no new leader, and it has not voted for another candidate.
// Over slow links, that candidate's victory becomes known only after this node's turn, and a further election would depose it.
// If the candidate loses for its log, a voter that has refused it stands next.
func (srv *server) standForElection(dead string) {
	if srv.life.Context().Err() != nil {
		return
	}
	_, id := srv.raft.LeaderWithID()
	hasNewLeader := id != "" && string(id) != dead
	hasVoted := id == "" && srv.elections.Supports(srv.raft.CurrentTerm())
	if hasNewLeader || hasVoted || srv.raft.State() != raft.Follower {
		return
	}
	allowed := srv.elections.Allow()
	if !allowed {
		return
	}
	srv.log.Info("the leader's process has ended: starting an election", "leader", dead)
	srv.campaign()
}

// leadAlone makes this node the leader at once if it is the only server in Raft's
// configuration, learners included. Without this call, Raft would first wait for the heartbeat
// of another leader.
func (srv *server) leadAlone() {
	if s := srv.raftServers(); len(s) == 1 && string(s[0].ID) == srv.self.id {
		srv.campaign()
	}
}

// campaign makes this server start an election now.
func (srv *server) campaign() {
	var resp raft.TimeoutNowResponse
	self := raft.ServerID(srv.self.id)
	req := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax,
		ID:              []byte(self),
		Addr:            srv.trans.EncodePeer(self, raft.ServerAddress(srv.self.addr)),
	}}
	if err := srv.trans.TimeoutNow(self, raft.ServerAddress(srv.self.addr), req, &resp); err != nil {
		srv.log.Warn("cannot start an election now; Raft starts one after the heartbeat timeout", "error", err)
	}
}

package cluster

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// Raft uses the paths between followers only in an election. So the leader asks for their state, or a broken
// path would show only after the leader's loss.

// meshTime limits that question. It is well below leaderReportWait.
const meshTime = 500 * time.Millisecond

// unreachedVoters implements logState.Unreached.
func (srv *server) unreachedVoters() (ids []string) {
	for _, s := range srv.raftServers() {
		if s.Suffrage == raft.Voter && !srv.router.isConnected(string(s.ID)) {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// surveyMesh implements health.Facts.Unreached. Other checks report a server that stays silent.
func (srv *server) surveyMesh(ctx context.Context) map[string][]string {
	ctx, cancel := context.WithTimeout(ctx, meshTime)
	defer cancel()
	unreached := make(map[string][]string)
	for id, state := range srv.survey(ctx, srv.raftServers()) {
		unreached[string(id)] = state.Unreached
	}
	return unreached
}

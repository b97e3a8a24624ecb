package cluster

import (
	"context"
	"slices"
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

// lacksLink implements health.Report.LacksLink. A server without a vote counts too, because it may get one before the next ping.
func (srv *server) lacksLink() bool {
	return slices.ContainsFunc(srv.raftServers(), func(s raft.Server) bool { return !srv.router.isConnected(string(s.ID)) })
}

// reportsAllLinks goes by another server's latest answer to a ping.
func (srv *server) reportsAllLinks(s raft.Server) bool {
	l := srv.router.link(string(s.ID))
	return l != nil && l.Reports.Any() && !l.Reports.Report().LacksLink
}

// surveyMesh implements health.Facts.Unreached. Other checks report a server that stays silent.
//
// It asks only the servers that may lack a link. Otherwise one that has just become silent would delay every status,
// and lockctl would take its own host's node for hung.
func (srv *server) surveyMesh(ctx context.Context) map[string][]string {
	ctx, cancel := context.WithTimeout(ctx, meshTime)
	defer cancel()
	unreached := make(map[string][]string)
	asked := slices.DeleteFunc(slices.Clone(srv.raftServers()), srv.reportsAllLinks)
	for id, state := range srv.survey(ctx, asked) {
		unreached[string(id)] = state.Unreached
	}
	return unreached
}

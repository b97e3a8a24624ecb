package cluster

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

// This file adds to a node's status what only other nodes know. A node asks the leader, and a server without a
// cluster asks the servers that it finds in gossip.

const (
	// sharedReportAge is how long a server gives all other nodes the same status, if the voters do not
	// change. Every scrape of their metrics asks for it.
	sharedReportAge = time.Second

	leaderReportWait = 2 * time.Second
)

// answerReports returns the function that answers peerwire.AskReport. An empty name asks for a recent
// status of this server.
func (n *Node) answerReports() func(context.Context, string) (api.Status, error) {
	type report struct {
		api.Status
		made time.Time
	}
	var shared atomic.Pointer[report]
	return func(ctx context.Context, name string) (api.Status, error) {
		if name != "" {
			return n.ReportOf(ctx, name)
		}
		r := shared.Load()
		isRecent := r != nil && time.Since(r.made) < sharedReportAge
		if isRecent && n.hasVoters(ctx, r.Servers) {
			return r.Status, nil
		}
		s, err := n.ReportOf(ctx, n.cfg.Name)
		if err == nil {
			shared.Store(&report{s, time.Now()})
		}
		return s, err
	}
}

// hasVoters reports whether a list of servers still says rightly who votes, and which voters are reachable or behind.
func (n *Node) hasVoters(ctx context.Context, servers []api.ServerStatus) bool {
	voters, same := n.role.voterIDs(ctx), 0
	lead := n.router.leading.Load()
	for _, s := range servers {
		if !s.Voter {
			continue
		}
		if !voters[s.ID] || s.Reachable != n.router.isConnected(s.ID) {
			return false
		}
		behind := lead != nil && lead.lagOf(raft.ServerID(s.ID)).Behind
		if behind != health.IsBehind(s) {
			return false
		}
		same++
	}
	return same == len(voters)
}

// consultLeader returns the leader's problems to an agent, which has no table to check. A follower gets only
// those about servers: it may reach a voter that the leader does not. silent says that the leader has not
// answered in time. consultLeader also fills in the lags, and the names and addresses of the servers that this
// node does not see in gossip.
func (n *Node) consultLeader(ctx context.Context, servers []api.ServerStatus) (problems []api.Problem, silent bool) {
	l := n.router.leaderLink()
	if l == nil {
		return nil, false
	}
	ctx, cancel := context.WithTimeout(ctx, leaderReportWait)
	defer cancel()
	lead, err := peerwire.Decoded[api.Status](l.Ask(ctx, peerwire.AskReport, peerwire.MustJSON("")))
	if err != nil {
		return nil, ctx.Err() != nil
	}
	for _, known := range lead.Servers {
		if i := slices.IndexFunc(servers, func(s api.ServerStatus) bool { return s.ID == known.ID }); i >= 0 {
			servers[i].Name, servers[i].Addr = cmp.Or(servers[i].Name, known.Name), cmp.Or(servers[i].Addr, known.Addr)
			servers[i].Lag = known.Lag
		}
	}
	if n.server != nil {
		return slices.DeleteFunc(lead.Problems, func(p api.Problem) bool { return p.Check != "server" }), false
	}
	return lead.Problems, false
}

// lookAround tells a server with an empty log what the other servers know. Its own Raft cannot tell a new
// cluster from a working one that has not added this server.
func (srv *server) lookAround(ctx context.Context) (found health.Surroundings) {
	members := srv.roster.liveServers()
	var asked []raft.Server
	for _, m := range members {
		asked = append(asked, raft.Server{ID: raft.ServerID(m.ID)})
	}
	states := srv.survey(ctx, asked)
	for _, m := range members {
		state, answered := states[raft.ServerID(m.ID)]
		switch {
		case m.ID == srv.self.id:
		case state.Last > 0: // such a server asks no newcomer in turn
			return health.Surroundings{Exists: true, Status: srv.statusOfCluster(ctx, m.ID)}
		case m.Cluster == "" || m.Cluster == srv.self.clusterID():
		case answered:
			found.Invited = append(found.Invited, m.Name)
		default:
			found.Exists = true
		}
	}
	return found
}

// statusOfCluster returns the status of the leader that the server with this id follows, or else the status of
// that server, or else nil.
func (srv *server) statusOfCluster(ctx context.Context, id string) (best *api.Status) {
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	for range 2 {
		l := srv.router.link(id)
		if l == nil {
			break
		}
		s, err := peerwire.Decoded[api.Status](l.Ask(ctx, peerwire.AskReport, peerwire.MustJSON("")))
		if err != nil {
			break
		}
		best, id = &s, s.LeaderID
		if id == s.ID {
			break
		}
	}
	return best
}

// describeSurroundings shows the cluster's own leader and voters in the status of a server that is outside it.
func describeSurroundings(s *api.Status, around health.Surroundings) {
	cluster := around.Status
	if cluster == nil {
		return
	}
	s.Leader, s.LeaderID, s.LeaderAddr = cluster.Leader, cluster.LeaderID, cluster.LeaderAddr
	own := s.Servers
	s.Servers = cluster.Servers
	for _, v := range own {
		if !slices.ContainsFunc(s.Servers, func(known api.ServerStatus) bool { return known.ID == v.ID }) {
			s.Servers = append(s.Servers, v)
		}
	}
}

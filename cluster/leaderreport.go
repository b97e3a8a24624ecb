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

package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/votes"
)

// changeVotes runs one round of the plan: it gives learners their votes, and replaces dead servers. The
// changes of a round follow each other at once, so the cluster lacks a voter only for one commit.
func (m *membership) changeVotes(ctx context.Context) {
	done, err := m.lead.server.serialize(ctx)
	if err != nil {
		return
	}
	defer done()
	servers := m.lead.server.raftServers()
	m.plan = m.plan.Observe(m.observe(ctx, servers))
	for c := m.plan.Next(); c.Action != votes.None && ctx.Err() == nil; c = m.plan.Next() {
		s := servers[slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == c.ID })]
		name := m.lead.server.roster.names()[c.ID]
		err := m.lead.makeChange(ctx, c.Action, s, name)
		if err != nil {
			m.warnOnce(c.ID, "cannot change the configuration of the cluster for a server", "name", name, "addr", s.Address, "error", err)
			return
		}
		m.plan = m.plan.After(c)
	}
}

// observe asks the servers, and the new servers that wait for the address of one. It asks nobody if no
// change is possible.
func (m *membership) observe(ctx context.Context, servers []raft.Server) []votes.Server {
	lead := m.lead
	hasLearner := slices.ContainsFunc(servers, func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	if !hasLearner && m.plan.ReplaceAfter == 0 {
		return nil
	}
	live, gone := lead.server.roster.liveServers(), lead.server.removed()
	blocked, asked := blockedServers(servers, live), slices.Clone(servers)
	for id := range blocked {
		asked = append(asked, raft.Server{ID: raft.ServerID(id)})
	}
	states, connected := lead.server.survey(ctx, asked), lead.peers.IDs()
	displaced := make(map[string]bool)
	for id, old := range blocked {
		state, answered := states[raft.ServerID(id)]
		if answered && !state.LowDisk && connected[id] {
			displaced[old] = true
		}
	}
	var list []votes.Server
	for _, s := range servers {
		id := string(s.ID)
		state, answered := states[s.ID]
		_, leaving := gone.Get(id)
		lag := lead.lagOf(s.ID)
		cannotVote := state.DiskHangs || s.Suffrage == raft.Voter && lag.Behind
		list = append(list, votes.Server{
			ID: id, Voter: s.Suffrage == raft.Voter, Leaving: leaving,
			Answered:  answered && !cannotVote,
			CaughtUp:  !lag.Behind && lag.MS < votes.Round.Milliseconds(),
			Connected: answered || connected[id],
			Heard:     slices.ContainsFunc(live, func(g gossip.Member) bool { return g.ID == id }),
			Displaced: displaced[id],
		})
	}
	return list
}

// makeChange makes one change of the plan, and waits for its commit.
func (lead *leaderTerm) makeChange(ctx context.Context, action votes.Action, s raft.Server, name string) error {
	switch action {
	case votes.GiveVote:
		lead.log.Info("giving a server its vote", "name", name)
		return lead.raft.AddVoter(s.ID, s.Address, 0, memberChangeTimeout).Error()
	case votes.TakeVote:
		lead.log.Warn("a silent server loses its vote, because of --replace-after", "name", name, "id", s.ID)
		return lead.raft.DemoteVoter(s.ID, 0, memberChangeTimeout).Error()
	}
	lead.log.Warn("a silent server is replaced, because of --replace-after", "name", name, "id", s.ID)
	reply := lead.removeServer(ctx, removeQuery{Node: string(s.ID)})
	if why := reply.Refused + reply.Failed + reply.AskNext; why != "" {
		return errors.New(why)
	}
	return nil
}

// wipedAdvice says how a server that has lost its data joins again. The parameter old is its former id.
func (c *Config) wipedAdvice(old string) string {
	advice := fmt.Sprintf("has come back without its data: run lockctl remove %s to let it join again", old)
	if c.ReplaceAfter > 0 {
		advice += fmt.Sprintf(", or wait until its former self has been silent for %v", c.ReplaceAfter)
	}
	return advice
}

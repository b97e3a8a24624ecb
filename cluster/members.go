package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/votes"
)

// This file keeps Raft's configuration in step with the live servers: it adds new ones, and removes dead ones that
// these have replaced.

const memberChangeTimeout = 10 * time.Second

// membership is the leader's job of keeping Raft's configuration. A new server begins as a learner,
// without a vote. Package votes decides when it gets one, and when a dead server is replaced. If an
// earlier leader has begun a removal, membership completes it.
type membership struct {
	lead *leaderTerm
	plan votes.Plan

	lastWarning map[string]string // the last warning about each server, by id
}

func (lead *leaderTerm) reconcileMembers(ctx context.Context) {
	m := &membership{lead: lead, lastWarning: make(map[string]string)}
	m.plan = votes.Plan{ReplaceAfter: lead.cfg.ReplaceAfter, Voters: lead.cfg.BootstrapExpect}
	t := time.NewTicker(votes.Round)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		m.finishRemovals(ctx)
		m.addServers(ctx)
		m.changeVotes(ctx)
		lead.useLatestFormat(ctx)
		lead.noteMemory(ctx)
	}
}

func (m *membership) finishRemovals(ctx context.Context) {
	for _, c := range m.lead.server.removed() {
		if c.Out || ctx.Err() != nil {
			continue
		}
		reply := m.lead.server.asLeader(ctx, func(present *leaderTerm) adminReply {
			return present.removeServer(ctx, removeQuery{Node: c.ID})
		})
		if why := reply.Refused + reply.Failed; why != "" {
			m.warnOnce(c.ID, "cannot complete the removal of a server yet", "name", c.Name, "reason", why)
		}
	}
}

// addServers adds new servers as learners, and follows the servers that have moved.
func (m *membership) addServers(ctx context.Context) {
	lead := m.lead
	done, err := lead.server.serialize(ctx)
	if err != nil {
		return
	}
	defer done()
	servers, live, gone, own := lead.server.raftServers(), lead.server.roster.liveServers(), lead.server.removed(), lead.self.clusterID()
	blocked := blockedServers(servers, live)
	maps.DeleteFunc(m.lastWarning, func(id, _ string) bool {
		_, removed := gone.Get(id)
		return !removed && !slices.ContainsFunc(live, func(g gossip.Member) bool { return g.ID == id })
	})
	for _, g := range live {
		id, addr := raft.ServerID(g.ID), raft.ServerAddress(g.Addr)
		if _, removed := gone.Get(g.ID); removed || ctx.Err() != nil {
			continue
		}
		var err error
		i := slices.IndexFunc(servers, func(s raft.Server) bool { return s.ID == id })
		switch {
		case i < 0 && blocked[g.ID] != "":
			m.warnOnce(g.ID, g.Name+" "+lead.cfg.wipedAdvice(blocked[g.ID]), "id", g.ID, "addr", addr)
		case i < 0 && lead.peers.ByID(g.ID) == nil: // it is not connected yet, or was refused
		case i < 0 && (g.Cluster == "" || g.Cluster == own):
			lead.log.Info("adding a server", "name", g.Name, "id", id, "addr", addr)
			err = lead.raft.AddNonvoter(id, addr, 0, memberChangeTimeout).Error()
		case i < 0: // it belongs to another cluster
		case servers[i].Address != addr:
			err = m.changeAddress(servers[i], g)
		}
		if err != nil {
			m.warnOnce(g.ID, "cannot change the configuration of the cluster for a server", "name", g.Name, "addr", addr, "error", err)
		}
		// Stop only if Raft would refuse every change. For example, Raft refuses an address that is already
		// in the configuration, but the change for a later server in the list may free that address.
		if refusesAll(err) {
			return
		}
	}
}

// changeAddress gives the server s the address of g. The server stays a voter or a learner.
func (m *membership) changeAddress(s raft.Server, g gossip.Member) error {
	lead, addr := m.lead, raft.ServerAddress(g.Addr)
	lead.log.Info("a server has moved", "name", g.Name, "from", s.Address, "to", addr)
	if s.Suffrage == raft.Voter {
		return lead.raft.AddVoter(s.ID, addr, 0, memberChangeTimeout).Error()
	}
	return lead.raft.AddNonvoter(s.ID, addr, 0, memberChangeTimeout).Error()
}

// refusesAll reports whether Raft has refused a command for a reason that currently applies to
// every command, such as lost leadership.
func refusesAll(err error) bool {
	return slices.ContainsFunc([]error{
		raft.ErrNotLeader, raft.ErrLeadershipLost, raft.ErrLeadershipTransferInProgress, raft.ErrRaftShutdown, raft.ErrEnqueueTimeout,
	}, func(e error) bool { return errors.Is(err, e) })
}

// warnOnce logs a warning about a server, unless it repeats the last one.
func (m *membership) warnOnce(id, msg string, args ...any) {
	line := fmt.Sprint(append([]any{msg}, args...)...)
	if m.lastWarning[id] == line {
		return
	}
	m.lastWarning[id] = line
	m.lead.log.Warn(msg, args...)
}

// blockedServers returns the live servers that cannot be added because their address belongs to another
// id in Raft's configuration. The result maps each blocked id to the id that blocks it. Normally the
// two ids belong to one server, which has lost its data and has got a new id.
func blockedServers(servers []raft.Server, live []gossip.Member) map[string]string {
	list := make(map[string]string)
	for _, g := range live {
		if slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == g.ID }) {
			continue
		}
		i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.Address) == g.Addr })
		// A server that has moved no longer uses its old address.
		if i >= 0 && !slices.ContainsFunc(live, func(o gossip.Member) bool { return o.ID == string(servers[i].ID) && o.Addr != g.Addr }) {
			list[g.ID] = string(servers[i].ID)
		}
	}
	return list
}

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

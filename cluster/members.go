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

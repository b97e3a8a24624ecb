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
)

const (
	membersEvery = time.Second

	// promoteAfter is how long a new server must stay connected before it gets a vote. An
	// unstable server with a vote would only make a quorum harder to reach.
	promoteAfter = 5 * time.Second

	memberChangeTimeout = 10 * time.Second
)

// membership is the leader's job of adding live servers to Raft's configuration. A new server
// begins as a learner, without a vote. It gets a vote when it has stayed connected and has
// caught up with the log. A disconnected server stays in the configuration until an operator
// or the replacer removes it. If an earlier leader has begun a removal, membership completes it.
type membership struct {
	lead     *leaderTerm
	replacer replacer

	since       map[raft.ServerID]time.Time // since when each learner has been connected
	commit      uint64                      // the previous round's commit index, which a learner must reach
	lastWarning map[string]string           // the last warning about each server, by id
}

func (lead *leaderTerm) reconcileMembers(ctx context.Context) {
	m := &membership{lead: lead, since: make(map[raft.ServerID]time.Time), lastWarning: make(map[string]string)}
	m.replacer = replacer{after: lead.cfg.ReplaceAfter, voters: lead.cfg.BootstrapExpect}
	t := time.NewTicker(membersEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		m.finishRemovals(ctx)
		m.addServers(ctx)
		m.replaceDead(ctx)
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

// addServers adds new servers, and gives a vote to each learner that has stayed connected and
// has caught up.
func (m *membership) addServers(ctx context.Context) {
	lead := m.lead
	done, err := lead.server.serialize(ctx)
	if err != nil {
		return
	}
	defer done()
	servers, live, gone, own := lead.server.raftServers(), lead.server.roster.liveServers(), lead.server.removed(), lead.self.clusterID()
	blocked := blockedServers(servers, live)
	states := lead.survey(ctx, slices.DeleteFunc(slices.Clone(servers), func(s raft.Server) bool { return s.Suffrage == raft.Voter }))
	maps.DeleteFunc(m.since, func(id raft.ServerID, _ time.Time) bool { _, answered := states[id]; return !answered })
	maps.DeleteFunc(m.lastWarning, func(id, _ string) bool {
		_, removed := gone.Get(id)
		return !removed && !slices.ContainsFunc(live, func(g gossip.Member) bool { return g.ID == id })
	})
	caughtUp := m.commit
	m.commit = lead.raft.CommitIndex()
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
		case i < 0 && lead.peers.byID(g.ID) == nil: // it is not connected yet, or was refused
		case i < 0 && (g.Cluster == "" || g.Cluster == own):
			lead.log.Info("adding a server", "name", g.Name, "id", id, "addr", addr)
			err = lead.raft.AddNonvoter(id, addr, 0, memberChangeTimeout).Error()
		case i < 0: // it belongs to another cluster
		case servers[i].Address != addr:
			err = m.changeAddress(servers[i], g)
		case servers[i].Suffrage != raft.Voter:
			err = m.promoteIfReady(g, states, caughtUp)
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

// promoteIfReady gives the learner g a vote if it has answered every survey for promoteAfter, and has
// applied the log up to the index caughtUp.
func (m *membership) promoteIfReady(g gossip.Member, states map[raft.ServerID]logState, caughtUp uint64) error {
	id := raft.ServerID(g.ID)
	state, answered := states[id]
	if !answered || m.since[id].IsZero() {
		m.since[id] = time.Now()
		return nil
	}
	if time.Since(m.since[id]) < promoteAfter || caughtUp == 0 || state.Applied < caughtUp {
		return nil
	}
	m.lead.log.Info("giving a server its vote", "name", g.Name)
	return m.lead.raft.AddVoter(id, raft.ServerAddress(g.Addr), 0, memberChangeTimeout).Error()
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

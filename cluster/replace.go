package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/gossip"
)

// streaks counts for how many rounds in a row something has been true of each server. Unlike a clock, the
// count stands still while the leader is paused, and so observes nothing.
type streaks map[raft.ServerID]int

// next returns the streaks after a round in which it was true of the given servers.
func (s streaks) next(ids []raft.ServerID) streaks {
	next := make(streaks, len(ids))
	for _, id := range ids {
		next[id] = s[id] + 1
	}
	return next
}

// lasted returns the time since the first round of a server's streak.
func (s streaks) lasted(id raft.ServerID) time.Duration {
	return time.Duration(max(s[id]-1, 0)) * membersEvery
}

// replacer is the leader's job of removing dead servers that new ones have replaced: see
// Config.ReplaceAfter. Each leader begins to count anew.
type replacer struct {
	after  time.Duration
	voters int // the number that was asked for

	silent streaks // the server has neither answered nor had a connection
	wanted streaks // a new server has its address, and has answered
}

// replaceDead runs one round, and removes at most one server.
func (m *membership) replaceDead(ctx context.Context) {
	lead, srv, r := m.lead, m.lead.server, &m.replacer
	if r.after == 0 {
		return
	}
	done, err := srv.serialize(ctx)
	if err != nil {
		return
	}
	defer done()
	servers, live, gone := srv.raftServers(), srv.roster.liveServers(), srv.removed()
	servers = slices.DeleteFunc(servers, func(s raft.Server) bool { _, leaving := gone.Get(string(s.ID)); return leaving })
	r.observe(ctx, lead, servers, live)
	dead, found := r.choose(servers, live)
	if !found || ctx.Err() != nil {
		return
	}
	id := string(dead.ID)
	name := srv.roster.names()[id]
	lead.log.Warn("a silent server is replaced, because of --replace-after", "name", name, "id", id)
	reply := lead.removeServer(ctx, removeQuery{Node: id})
	if why := reply.Refused + reply.Failed; why != "" {
		lead.log.Warn("cannot remove the silent server yet", "name", name, "reason", why)
		delete(r.silent, dead.ID) // the next attempt comes after another wait
	}
}

// observe asks the servers, and the new servers that wait for the address of one, and updates the streaks.
func (r *replacer) observe(ctx context.Context, lead *leaderTerm, servers []raft.Server, live []gossip.Member) {
	blocked, asked := blockedServers(servers, live), slices.Clone(servers)
	for id := range blocked {
		asked = append(asked, raft.Server{ID: raft.ServerID(id)})
	}
	states, connected := lead.survey(ctx, asked), lead.peers.ids()
	var silent, wanted []raft.ServerID
	for _, s := range servers {
		if _, answered := states[s.ID]; !answered && !connected[string(s.ID)] {
			silent = append(silent, s.ID)
		}
	}
	for id, old := range blocked {
		if state, answered := states[raft.ServerID(id)]; answered && !state.LowDisk && connected[id] {
			wanted = append(wanted, raft.ServerID(old))
		}
	}
	r.silent, r.wanted = r.silent.next(silent), r.wanted.next(wanted)
}

// choose returns the server to remove now. Of several, it is the one that has been silent longest.
//
// A new server gets its vote only when it has caught up. So a voter that the cluster has beyond the number
// that was asked for is a complete replacement. The exception is a new server at the address of the dead
// one: Raft allows each address only once, so it can get the log only after the removal.
func (r *replacer) choose(servers []raft.Server, live []gossip.Member) (dead raft.Server, found bool) {
	voters := 0
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	for _, s := range servers {
		if r.silent.lasted(s.ID) < r.after || slices.ContainsFunc(live, func(g gossip.Member) bool { return g.ID == string(s.ID) }) {
			continue // a server that other nodes still hear is only cut off from the leader
		}
		left, hasHeir := voters, r.wanted.lasted(s.ID) >= promoteAfter
		if s.Suffrage == raft.Voter {
			left--
		}
		if hasHeir {
			left++
		}
		if left >= r.voters && (!found || r.silent[s.ID] > r.silent[dead.ID]) {
			dead, found = s, true
		}
	}
	return dead, found
}

// wipedAdvice says how a server that has lost its data joins again. The parameter old is its former id.
func (c *Config) wipedAdvice(old string) string {
	advice := fmt.Sprintf("has come back without its data: run lockctl remove %s to let it join again", old)
	if c.ReplaceAfter > 0 {
		advice += fmt.Sprintf(", or wait until its former self has been silent for %v", c.ReplaceAfter)
	}
	return advice
}

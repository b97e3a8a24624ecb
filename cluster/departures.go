package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// Every agent has a connection to every server, so a server knows sooner than gossip when an agent is
// gone. An agent that says goodbye has stopped. Any other agent without a connection is silent.

const (
	goodbyeTimeout = 500 * time.Millisecond

	sweepEvery = 5 * time.Second

	// reprobeAfter is the time between two probes of an agent that stays in gossip without a connection.
	reprobeAfter = 30 * time.Second
)

// sayGoodbye tells all servers that this agent stops.
func (rt *router) sayGoodbye(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, goodbyeTimeout)
	defer cancel()
	var asks sync.WaitGroup
	for _, l := range rt.allLinks() {
		asks.Go(func() { _, _ = l.Ask(ctx, peerwire.AskGoodbye, peerwire.MustJSON(rt.self.id)) }) // after an error, that server lists the agent as silent
	}
	asks.Wait()
}

// sweepDeparted drops what this server and gossip remember of nodes that are gone, until the node stops.
func (srv *server) sweepDeparted() {
	var due map[string]time.Time
	for ctx := srv.life.Context(); ctx.Err() == nil; _ = ctxtime.Sleep(ctx, sweepEvery) {
		inTable := make(map[schema.Incarnation]bool)
		srv.replica.View(func(m *fsm.View) {
			for _, node := range m.Nodes() {
				inTable[node.Incarnation] = true
			}
		})
		srv.peers.Forget(inTable)
		if srv.router.leading.Load() == nil && srv.router.leaderLink() == nil {
			due = nil // this server may be the node that is cut off
		} else {
			due = srv.probeAgents(due)
		}
	}
}

// probeAgents probes the agents that are in gossip, and had no connection at the previous call either.
// It reports those that fail over the connections, because gossip would mostly go to dead agents. The
// parameter and the result say when the probe of each agent is due, by id.
func (srv *server) probeAgents(due map[string]time.Time) map[string]time.Time {
	connected, now, next := srv.peers.IDs(), time.Now(), make(map[string]time.Time)
	var list []gossip.Member
	for _, m := range srv.roster.all() {
		if !m.Agent || connected[m.ID] {
			continue
		}
		at, seen := due[m.ID]
		if seen && !now.Before(at) && len(list) < gossip.MaxSuspects {
			list, at = append(list, m), now.Add(reprobeAfter)
		}
		next[m.ID] = at
	}
	if len(list) == 0 {
		return next
	}
	if ids := srv.roster.gossip.Probe(list); len(ids) > 0 && srv.life.Context().Err() == nil {
		srv.roster.gossip.Suspect(srv.self.id, ids)
		srv.peers.Broadcast(peerwire.FrameSuspects, peerwire.MustJSON(ids))
	}
	return next
}

package cluster

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// Every agent has a connection to every server, so a server knows sooner than gossip when an agent is
// gone. An agent that says goodbye has stopped. Any other agent without a connection is silent.

const (
	goodbyeTimeout = 500 * time.Millisecond

	// departureKept is how long a server remembers an agent whose connection has ended. It is much
	// longer than gossip needs to drop that agent.
	departureKept = 5 * time.Minute

	sweepEvery = 5 * time.Second

	// reprobeAfter is the time between two probes of an agent that stays in gossip without a connection.
	reprobeAfter = 30 * time.Second
)

// departure is the end of a node's connection.
type departure struct {
	node    hosts.Node
	member  api.Member // zero for a server
	at      time.Time
	stopped bool
}

// sayGoodbye tells all servers that this agent stops.
func (rt *router) sayGoodbye(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, goodbyeTimeout)
	defer cancel()
	var asks sync.WaitGroup
	for _, l := range rt.allLinks() {
		asks.Go(func() { _, _ = l.ask(ctx, peerwire.AskGoodbye, mustJSON(rt.self.id)) }) // after an error, that server lists the agent as silent
	}
	asks.Wait()
}

// heardGoodbye answers peerwire.AskGoodbye.
func (ps *peers) heardGoodbye(_ context.Context, id string) (nothing, error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		if p.hello.ID == id {
			ps.noteDeparture(p, true)
			return nothing{}, nil
		}
	}
	for i := range ps.departed { // the connection has ended before this question was handled
		if d := &ps.departed[i]; d.member.ID == id {
			d.stopped = true
		}
	}
	return nothing{}, nil
}

// noteDeparture records that p leaves. The caller holds ps.mu.
func (ps *peers) noteDeparture(p *peer, stopped bool) {
	if p.stopped {
		return
	}
	p.stopped = stopped
	d := departure{node: p.hostNode(), at: time.Now(), stopped: stopped}
	d.node.Left = true
	if p.hello.Agent {
		d.member = agentOf(p.hello)
	}
	ps.departed = append(ps.departed[max(len(ps.departed)+1-maxPeers, 0):], d)
}

func agentOf(h peerwire.Hello) api.Member {
	return api.Member{Name: h.Name, ID: h.ID, Kind: "agent", Host: h.Host, Version: h.Version}
}

// correctAgents corrects a list of members from gossip by the connections. It adds the connected and
// silent agents that the list lacks. It drops the agents that have stopped, and those that have
// restarted with a new id.
func (ps *peers) correctAgents(list []api.Member) []api.Member {
	type slot struct{ name, host string } // stays the same when an agent restarts
	byID, latest := make(map[string]api.Member), make(map[slot]string)
	stopped, connected := make(map[string]bool), make(map[string]bool)
	ps.mu.Lock()
	for _, d := range ps.departed {
		m := d.member
		if m.Kind == "" {
			continue
		}
		byID[m.ID], latest[slot{m.Name, m.Host}] = m, m.ID
		stopped[m.ID] = stopped[m.ID] || d.stopped
	}
	for p := range ps.all {
		if m := agentOf(p.hello); p.hello.Agent {
			byID[m.ID], latest[slot{m.Name, m.Host}], connected[m.ID] = m, m.ID, true
		}
	}
	ps.mu.Unlock()
	for _, m := range list {
		byID[m.ID] = m // gossip also knows the agent's keys and client port
	}
	list = list[:0]
	for id, m := range byID {
		_, departed := stopped[id]
		last := latest[slot{m.Name, m.Host}]
		restarted := m.Kind == "agent" && !connected[id] && last != id && (departed || connected[last])
		if !stopped[id] && !restarted {
			list = append(list, m)
		}
	}
	slices.SortFunc(list, func(a, b api.Member) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return list
}

// sweepDeparted drops what this server and gossip remember of nodes that are gone, until the node stops.
func (srv *server) sweepDeparted() {
	var due map[string]time.Time
	for ctx := srv.life.Context(); ctx.Err() == nil; _ = ctxtime.Sleep(ctx, sweepEvery) {
		inTable := make(map[schema.Incarnation]bool)
		srv.replica.View(func(m *fsm.Machine) {
			for _, node := range m.Nodes() {
				inTable[node.Incarnation] = true
			}
		})
		srv.peers.forget(inTable)
		if srv.router.leading.Load() == nil && srv.router.leaderLink() == nil {
			due = nil // this server may be the node that is cut off
		} else {
			due = srv.probeAgents(due)
		}
	}
}

// forget deletes old departures, and the contact times of disconnected incarnations that are not in the table.
func (ps *peers) forget(inTable map[schema.Incarnation]bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	maps.DeleteFunc(ps.lastContact, func(inc schema.Incarnation, _ time.Time) bool { return !inTable[inc] && ps.byIncarnation[inc] == nil })
	ps.departed = slices.DeleteFunc(ps.departed, func(d departure) bool { return time.Since(d.at) > departureKept })
}

// probeAgents probes the agents that are in gossip, and had no connection at the previous call either.
// It reports those that fail over the connections, because gossip would mostly go to dead agents. The
// parameter and the result say when the probe of each agent is due, by id.
func (srv *server) probeAgents(due map[string]time.Time) map[string]time.Time {
	connected, now, next := srv.peers.ids(), time.Now(), make(map[string]time.Time)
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
		srv.peers.broadcast(peerwire.FrameSuspects, mustJSON(ids))
	}
	return next
}

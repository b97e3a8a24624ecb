package peers

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// An agent needs no registration and no removal, so a host may live for a single job.
//
// An agent that is stopped with SIGTERM leaves lockctl members at once, and a killed agent is shown as silent at once.
// After a loss of power or network, an agent is shown as silent after 3 s, after 4 s if it or the farm was busy, or
// after up to 18 s if it was idle.
//
// A silent agent leaves the list after 5 minutes, or some seconds after an agent of the same name has started on its
// host. A server also forgets silent agents when it restarts. The locks of a host do not end when its agent leaves the
// list.

// departureKept is how long a server remembers an agent whose connection has ended. It is much
// longer than gossip needs to drop that agent.
const departureKept = 5 * time.Minute

// departure is the end of a node's connection.
type departure struct {
	node    hosts.Node
	member  api.Member // zero for a server
	at      time.Time
	stopped bool
}

// HeardGoodbye notes that the agent with this id stops.
func (ps *Set) HeardGoodbye(id string) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		if p.Hello.ID == id {
			ps.noteDeparture(p, true)
			return
		}
	}
	for i := range ps.departed { // the connection has ended before this question was handled
		if d := &ps.departed[i]; d.member.ID == id {
			d.stopped = true
		}
	}
}

// noteDeparture records that p leaves. The caller holds ps.mu.
func (ps *Set) noteDeparture(p *Peer, stopped bool) {
	if p.stopped {
		return
	}
	p.stopped = stopped
	d := departure{node: p.HostNode(), at: time.Now(), stopped: stopped}
	d.node.Left = true
	if p.Hello.Agent {
		d.member = agentOf(p.Hello)
	}
	ps.departed = append(ps.departed[max(len(ps.departed)+1-Max, 0):], d)
}

func agentOf(h peerwire.Hello) api.Member {
	return api.Member{Name: h.Name, ID: h.ID, Kind: "agent", Host: h.Host, Version: h.Version}
}

// CorrectAgents corrects a list of members from gossip by the connections. It adds the connected and
// silent agents that the list lacks. It drops the agents that have stopped, and those that have
// restarted with a new id.
func (ps *Set) CorrectAgents(list []api.Member) []api.Member {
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
		if m := agentOf(p.Hello); p.Hello.Agent {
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

// Forget deletes old departures, and the contact times of disconnected incarnations that are not in the table.
func (ps *Set) Forget(inTable map[schema.Incarnation]bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	maps.DeleteFunc(ps.lastContact, func(inc schema.Incarnation, _ time.Time) bool { return !inTable[inc] && ps.byIncarnation[inc] == nil })
	ps.departed = slices.DeleteFunc(ps.departed, func(d departure) bool { return time.Since(d.at) > departureKept })
}

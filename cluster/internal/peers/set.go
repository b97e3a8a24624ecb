// Package peers is a server's end of the connections that other nodes have opened. Package uplink has the other end.
//
// A [Peer] is one such connection, and the [Set] has all peers of one server. A node is a server, or an agent, which
// has no vote and no table. A command changes the table, a question only reads, and each travels as a message called a frame.
// The server calls Set.Serve for each accepted connection. Serve asks the [Owner] whether to admit the node, and then
// passes it the node's commands and questions. The server asks its own questions, called queries, with Peer.Query.
//
// Each time a node joins the cluster, the lock table gives it a new number, its incarnation. A node names that number in
// its pings and commands, and so the set knows which incarnations are connected. The leader grants locks only to those.
//
// Every server calls Set.Push with the events of each log entry, in the order of the log. Between SetLeading(true)
// and SetLeading(false), the set sends each event to the nodes that need it. It also sends marks, from which an agent
// learns whether it has missed an event: see marks.go.
//
// A peer that is silent loses its connection, unless there is evidence that it is only busy: see silence.go. The set
// remembers for some minutes which nodes have left: see departures.go.
//
// A peer that a method has returned may be disconnected by then. Frames for it are dropped, and its queries fail.
package peers

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/evidence"
	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/fsm/schema"
)

// CloseOutdated closes the connections of nodes that do not know the format that the cluster uses. Such
// a node may have connected just before the format changed. When it reconnects, server.Admit refuses
// it and gives the reason.
func (ps *Set) CloseOutdated(format uint64) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		if p.Hello.Format < format {
			_ = p.Conn.Close()
		}
	}
}

// Set is the set of connections that other nodes have opened to this server. It tracks which
// incarnations are connected, and sends each event of the table to the nodes that need it.
type Set struct {
	mu            sync.Mutex
	all           map[*Peer]struct{}
	byIncarnation map[schema.Incarnation]*Peer
	byPlace       map[string][]*Peer               // the peers that may watch a process, by its liveness.KeyOf
	lastContact   map[schema.Incarnation]time.Time // when this server last heard from each incarnation
	latest        map[string]schema.Incarnation    // the latest incarnation of each connected node, by node id
	changed       chan struct{}                    // signalled when an incarnation connects or disconnects
	departed      []departure                      // the oldest first
	losses        int                              // how many connections have ended
	silences      int                              // how often Peer.silent has changed
	closed        bool

	leads bool   // events and marks are sent: see SetLeading
	index uint64 // the last log entry whose events are in the marks of the peers

	fence     schema.Fence // for the marks: see BeginTerm
	termLasts func() bool  // nil before this server's first term

	rush rush
}

// NewSet returns an empty set.
func NewSet() *Set {
	return &Set{
		all:           make(map[*Peer]struct{}),
		byIncarnation: make(map[schema.Incarnation]*Peer),
		byPlace:       make(map[string][]*Peer),
		lastContact:   make(map[schema.Incarnation]time.Time),
		latest:        make(map[string]schema.Incarnation),
		changed:       make(chan struct{}, 1),
	}
}

func (ps *Set) add(p *Peer) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.closed {
		return clientport.ErrClosed
	}
	if len(ps.all) >= Max {
		return fmt.Errorf("%d nodes are connected, which is the maximum", Max)
	}
	ps.all[p] = struct{}{}
	p.marks.last = ps.index
	for _, key := range p.Hello.Place.Keys() {
		ps.byPlace[key] = append(ps.byPlace[key], p)
	}
	return nil
}

func (ps *Set) remove(p *Peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	delete(ps.all, p)
	ps.losses++
	ps.noteDeparture(p, false)
	for _, key := range p.Hello.Place.Keys() {
		ps.byPlace[key] = slices.DeleteFunc(ps.byPlace[key], func(q *Peer) bool { return q == p })
		if len(ps.byPlace[key]) == 0 {
			delete(ps.byPlace, key)
		}
	}
	if ps.byIncarnation[p.inc] == p && ps.latest[p.Hello.ID] == p.inc {
		delete(ps.latest, p.Hello.ID)
	}
	ps.noteDisconnected(p, p.inc)
}

// noteDisconnected records that inc is no longer connected through p. The caller holds ps.mu.
func (ps *Set) noteDisconnected(p *Peer, inc schema.Incarnation) {
	if p != nil && ps.byIncarnation[inc] == p {
		delete(ps.byIncarnation, inc)
		if p.rests.Load() {
			ps.lastContact[inc] = time.Now() // not the time of its last ping, which may be peerwire.RestInterval ago
		}
		ps.SignalChange()
	}
}

// noteUnusable lets a node count as disconnected, although its connection stays. Otherwise its waiters would get
// locks, and pass roll calls, although their node can withdraw none of them.
func (ps *Set) noteUnusable(p *Peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.noteDisconnected(p, p.inc)
}

// SignalChange wakes the receiver of Changed.
func (ps *Set) SignalChange() { life.Signal(ps.changed) }

// Changed is signalled when an incarnation connects or disconnects. It has one receiver.
func (ps *Set) Changed() <-chan struct{} { return ps.changed }

// List returns all peers, in no order.
func (ps *Set) List() []*Peer {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.AppendSeq(make([]*Peer, 0, len(ps.all)), maps.Keys(ps.all))
}

// Of returns the peer through which an incarnation is connected, or nil.
func (ps *Set) Of(inc schema.Incarnation) *Peer {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.byIncarnation[inc]
}

// noteConnected records that inc is connected through p.
func (ps *Set) noteConnected(p *Peer, inc schema.Incarnation) {
	if inc == 0 {
		return
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p.inc != inc {
		ps.noteDisconnected(p, p.inc)
		p.inc = inc
		// The node has a new incarnation, so mark the old one as disconnected now. It could take
		// much longer for this server to notice that the old connection has ended.
		if old := ps.latest[p.Hello.ID]; old < inc {
			ps.latest[p.Hello.ID] = inc
			ps.noteDisconnected(ps.byIncarnation[old], old)
		}
	}
	if ps.byIncarnation[inc] == nil {
		ps.SignalChange()
	}
	if ps.byIncarnation[inc] != p {
		ps.byIncarnation[inc], p.marks.known = p, ps.index
		ps.addMark(p) // it goes with the answer to the ping or the proposal
	}
	ps.lastContact[inc] = time.Now()
}

// Links describes the contact with each incarnation that has been connected.
func (ps *Set) Links() map[schema.Incarnation]evidence.Link {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	links := make(map[schema.Incarnation]evidence.Link, len(ps.lastContact)+1)
	for inc, heard := range ps.lastContact {
		links[inc] = evidence.Link{Connected: ps.byIncarnation[inc] != nil, Heard: heard}
	}
	return links
}

// Changes returns how often a connection, or an agent's silence, has begun or ended.
func (ps *Set) Changes() int {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return len(ps.all) + 2*ps.losses + ps.silences
}

// Push sends each event to the nodes that need it. An event about a request goes to the node of
// the client. If the request has Autounlock, the event also goes to the agents that watch the
// request's process. A server that watches the process gets the event from its own log.
//
// index is that of the events' log entry. A server that does not lead only notes it: see marks.go.
func (ps *Set) Push(index uint64, events []schema.Event) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.index = index
	for i := range events {
		if events[i].Kind == schema.EventGranted && ps.termLasts != nil && ps.termLasts() {
			ps.fence = max(ps.fence, events[i].Fence)
		}
	}
	if len(events) == 0 || len(ps.byIncarnation)+len(ps.byPlace) == 0 {
		return
	}
	frames := make(map[*Peer][]byte)
	add := func(p *Peer, e *schema.Event) {
		if ps.leads {
			frames[p] = schema.AppendEvent(frames[p], *e)
		} else {
			p.marks.last = index
		}
	}
	for _, e := range events {
		if e.OfOrder() {
			if ps.leads {
				ps.pushOrder(e)
			}
			continue
		}
		var requester *Peer
		if concernsClients(e.Kind) && !pending.InAnswer(&e) {
			requester = ps.byIncarnation[e.Ask.Node]
		}
		if requester != nil {
			add(requester, &e)
		}
		if len(ps.byPlace) == 0 || !concernsWatchers(e) {
			continue
		}
		for _, p := range ps.byPlace[liveness.KeyOf(e.Process)] {
			if p != requester && p.Hello.Agent && p.Hello.Place.Has(e.Process) {
				add(p, &e)
			}
		}
	}
	for p, b := range frames {
		p.out.Add(peerwire.FrameEvents, b)
		ps.addMark(p)
		p.marks.last = index
		p.out.Flush()
	}
}

// concernsWatchers reports whether the nodes that watch the event's process need the event.
func concernsWatchers(e schema.Event) bool {
	return e.Autounlock && e.Kind != schema.EventAway && e.Kind != schema.EventBack && e.Kind != schema.EventLate && e.Kind != schema.EventRollCall && e.Kind != schema.EventDeadlock
}

// concernsClients reports whether the node of a client needs events of this kind.
func concernsClients(k schema.EventKind) bool {
	switch k {
	case schema.EventQueued, schema.EventRenewed, schema.EventAway, schema.EventBack, schema.EventLate:
		return false
	}
	return true
}

// IsWatched reports whether a connected node watches a process.
func (ps *Set) IsWatched(q schema.Process) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.ContainsFunc(ps.byPlace[liveness.KeyOf(q)], func(p *Peer) bool { return p.Hello.Place.Has(q) })
}

// Lost returns how many connections of other nodes have ended so far.
func (ps *Set) Lost() int {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.losses
}

// Places returns each connected node's liveness.Place, which says what processes it watches.
func (ps *Set) Places() []liveness.Place {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	list := make([]liveness.Place, 0, len(ps.all))
	for p := range ps.all {
		list = append(list, p.Hello.Place)
	}
	return list
}

// NameLeader tells all nodes the leader. Only a server that has stepped down, or that accepts commands, has
// urgent news. Any other message goes with the next pong, or with the mark that begins this server's
// term. So an election costs one write for each agent.
func (ps *Set) NameLeader(leader peerwire.Leader, steppedDown bool) {
	payload := peerwire.MustJSON(leader)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		p.out.Add(peerwire.FrameLeader, payload)
		if steppedDown || ps.leads {
			p.out.Flush()
		}
	}
}

// Broadcast sends a frame to all nodes.
func (ps *Set) Broadcast(kind byte, payload []byte) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		p.out.Send(kind, payload)
	}
}

// Close closes every connection. Then their goroutines end, too.
func (ps *Set) Close() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.closed = true
	for p := range ps.all {
		_ = p.Conn.Close()
	}
}

// ByID returns the connection that a node has to this server, or nil.
func (ps *Set) ByID(id string) *Peer {
	return ps.Find(func(h *peerwire.Hello) bool { return h.ID == id })
}

// Find returns a peer whose hello satisfies is, or nil. The function must not call the set.
func (ps *Set) Find(is func(*peerwire.Hello) bool) *Peer {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		if is(&p.Hello) {
			return p
		}
	}
	return nil
}

// IDs returns the ids of the nodes that are connected to this server.
func (ps *Set) IDs() map[string]bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ids := make(map[string]bool, len(ps.all))
	for p := range ps.all {
		ids[p.Hello.ID] = true
	}
	return ids
}

// Crowded returns the sorted names of the connected nodes that are near one of their own limits.
func (ps *Set) Crowded() (names []string) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		if p.crowded.Load() {
			names = append(names, p.Hello.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Agents returns the connected agents that watch the processes with the given key; see
// liveness.KeyOf.
func (ps *Set) Agents(key string) (list []*Peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.byPlace[key] {
		if p.Hello.Agent {
			list = append(list, p)
		}
	}
	return list
}

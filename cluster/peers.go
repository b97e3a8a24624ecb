package cluster

import (
	"fmt"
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

// peers is the set of connections that other nodes have opened to this server. It tracks which
// incarnations are connected, and sends each event of the table to the nodes that need it.
type peers struct {
	mu            sync.Mutex
	all           map[*peer]struct{}
	byIncarnation map[schema.Incarnation]*peer
	byPlace       map[string][]*peer               // the peers that may watch a process, by its liveness.KeyOf
	lastContact   map[schema.Incarnation]time.Time // when this server last heard from each incarnation
	latest        map[string]schema.Incarnation    // the latest incarnation of each connected node, by node id
	changed       chan struct{}                    // signalled when an incarnation connects or disconnects
	departed      []departure                      // the oldest first
	losses        int                              // how many connections have ended
	silences      int                              // how often peer.silent has changed
	closed        bool

	leads bool   // events and marks are sent: see setLeading
	index uint64 // the last log entry whose events are in the marks of the peers

	rush rush
}

func newPeers() *peers {
	return &peers{
		all:           make(map[*peer]struct{}),
		byIncarnation: make(map[schema.Incarnation]*peer),
		byPlace:       make(map[string][]*peer),
		lastContact:   make(map[schema.Incarnation]time.Time),
		latest:        make(map[string]schema.Incarnation),
		changed:       make(chan struct{}, 1),
	}
}

func (ps *peers) add(p *peer) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.closed {
		return clientport.ErrClosed
	}
	if len(ps.all) >= maxPeers {
		return fmt.Errorf("%d nodes are connected, which is the maximum", maxPeers)
	}
	ps.all[p] = struct{}{}
	p.marks.last = ps.index
	for _, key := range p.hello.Place.Keys() {
		ps.byPlace[key] = append(ps.byPlace[key], p)
	}
	return nil
}

func (ps *peers) remove(p *peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	delete(ps.all, p)
	ps.losses++
	ps.noteDeparture(p, false)
	for _, key := range p.hello.Place.Keys() {
		ps.byPlace[key] = slices.DeleteFunc(ps.byPlace[key], func(q *peer) bool { return q == p })
		if len(ps.byPlace[key]) == 0 {
			delete(ps.byPlace, key)
		}
	}
	if ps.byIncarnation[p.inc] == p && ps.latest[p.hello.ID] == p.inc {
		delete(ps.latest, p.hello.ID)
	}
	ps.noteDisconnected(p, p.inc)
}

// noteDisconnected records that inc is no longer connected through p. The caller holds ps.mu.
func (ps *peers) noteDisconnected(p *peer, inc schema.Incarnation) {
	if p != nil && ps.byIncarnation[inc] == p {
		delete(ps.byIncarnation, inc)
		if p.rests.Load() {
			ps.lastContact[inc] = time.Now() // not the time of its last ping, which may be restInterval ago
		}
		ps.signalChange()
	}
}

// noteUnusable lets a node count as disconnected, although its connection stays. Otherwise its waiters would get
// locks, and pass roll calls, although their node can withdraw none of them.
func (ps *peers) noteUnusable(p *peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.noteDisconnected(p, p.inc)
}

func (ps *peers) signalChange() { life.Signal(ps.changed) }

// noteConnected records that inc is connected through p.
func (ps *peers) noteConnected(p *peer, inc schema.Incarnation) {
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
		if old := ps.latest[p.hello.ID]; old < inc {
			ps.latest[p.hello.ID] = inc
			ps.noteDisconnected(ps.byIncarnation[old], old)
		}
	}
	if ps.byIncarnation[inc] == nil {
		ps.signalChange()
	}
	if ps.byIncarnation[inc] != p {
		ps.byIncarnation[inc], p.marks.known = p, ps.index
		ps.addMark(p) // it goes with the answer to the ping or the proposal
	}
	ps.lastContact[inc] = time.Now()
}

// links describes the contact with each incarnation that has been connected.
func (ps *peers) links() map[schema.Incarnation]evidence.Link {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	links := make(map[schema.Incarnation]evidence.Link, len(ps.lastContact)+1)
	for inc, heard := range ps.lastContact {
		links[inc] = evidence.Link{Connected: ps.byIncarnation[inc] != nil, Heard: heard}
	}
	return links
}

// changes returns how often a connection, or an agent's silence, has begun or ended.
func (ps *peers) changes() int {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return len(ps.all) + 2*ps.losses + ps.silences
}

// push sends each event to the nodes that need it. An event about a request goes to the node of
// the client. If the request has Autounlock, the event also goes to the agents that watch the
// request's process. A server that watches the process gets the event from its own log.
//
// index is that of the events' log entry. A server that does not lead only notes it: see marks.go.
func (ps *peers) push(index uint64, events []schema.Event) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.index = index
	if len(events) == 0 || len(ps.byIncarnation)+len(ps.byPlace) == 0 {
		return
	}
	frames := make(map[*peer][]byte)
	add := func(p *peer, e *schema.Event) {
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
		var requester *peer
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
			if p != requester && p.hello.Agent && p.hello.Place.Has(e.Process) {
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

// isWatched reports whether a connected node watches a process.
func (ps *peers) isWatched(q schema.Process) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.ContainsFunc(ps.byPlace[liveness.KeyOf(q)], func(p *peer) bool { return p.hello.Place.Has(q) })
}

// lost returns how many connections of other nodes have ended so far.
func (ps *peers) lost() int {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.losses
}

// places returns each connected node's liveness.Place, which says what processes it watches.
func (ps *peers) places() []liveness.Place {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	list := make([]liveness.Place, 0, len(ps.all))
	for p := range ps.all {
		list = append(list, p.hello.Place)
	}
	return list
}

// nameLeader tells all nodes the leader. Only a server that has stepped down, or that accepts commands, has
// urgent news. Any other message goes with the next pong, or with the mark that begins this server's
// term. So an election costs one write for each agent.
func (ps *peers) nameLeader(leader peerwire.Leader, steppedDown bool) {
	payload := mustJSON(leader)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		p.out.Add(peerwire.FrameLeader, payload)
		if steppedDown || ps.leads {
			p.out.Flush()
		}
	}
}

func (ps *peers) broadcast(kind byte, payload []byte) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		p.out.Send(kind, payload)
	}
}

// close closes every connection. Then their goroutines end, too.
func (ps *peers) close() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.closed = true
	for p := range ps.all {
		_ = p.conn.Close()
	}
}

// byID returns the connection that a node has to this server, or nil.
func (ps *peers) byID(id string) *peer {
	return ps.find(func(h *peerwire.Hello) bool { return h.ID == id })
}

func (ps *peers) find(is func(*peerwire.Hello) bool) *peer {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		if is(&p.hello) {
			return p
		}
	}
	return nil
}

// ids returns the ids of the nodes that are connected to this server.
func (ps *peers) ids() map[string]bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ids := make(map[string]bool, len(ps.all))
	for p := range ps.all {
		ids[p.hello.ID] = true
	}
	return ids
}

// crowded returns the sorted names of the connected nodes that are near one of their own limits.
func (ps *peers) crowded() (names []string) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p := range ps.all {
		if p.crowded.Load() {
			names = append(names, p.hello.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// agents returns the connected agents that watch the processes with the given key; see
// liveness.KeyOf.
func (ps *peers) agents(key string) (list []*peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.byPlace[key] {
		if p.hello.Agent {
			list = append(list, p)
		}
	}
	return list
}

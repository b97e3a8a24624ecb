package cluster

import (
	"sync"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// An agent misses events if its connection breaks, or if the leader dies before it has sent them. Marks
// show whether that has happened, so that an election makes only those agents compare their holds with the table.
//
// Every server notes, for each connected node, the last log entry with an event for that node. The leader
// sends a peerwire.Mark with that index when its term begins, after all events, and with each pong.
// The agent remembers up to which entry it has all its events. If a mark names a later one, it has missed something.
//
// The marks in pongs are for servers that have started lately. These must assume that every entry
// before an agent connected had an event for it.

// marks is a server's record of the events for one peer. peers.mu guards it.
type marks struct {
	last  uint64 // the last entry that had an event for the peer, or may have had one
	known uint64 // events for peer.inc count in last only after this entry
}

// setLeading begins or ends the sending of events and marks.
func (ps *peers) setLeading(leads bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.leads = leads
	for p := range ps.all {
		ps.addMark(p)
		p.out.Flush()
	}
}

// skipTo notes that a snapshot has replaced the entries up to index.
func (ps *peers) skipTo(index uint64) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.index = index
	for p := range ps.all {
		p.marks.last = index
	}
}

// addMark adds a mark to the next write to p, if this server leads. The caller holds ps.mu.
func (ps *peers) addMark(p *peer) {
	if !ps.leads || !p.hello.Marks {
		return
	}
	m := peerwire.Mark{Index: ps.index, Last: p.marks.last}
	if ps.byIncarnation[p.inc] == p {
		m.Node, m.LastOfNode = p.inc, max(p.marks.last, p.marks.known)
	}
	p.out.Add(peerwire.FrameMark, m.Append(make([]byte, 0, peerwire.MaxMark)))
}

// mark is addMark for a caller that does not hold ps.mu.
func (ps *peers) mark(p *peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.addMark(p)
}

// cursor says up to which log entry an agent has its events, or has begun to make up for them.
type cursor struct {
	mu      sync.Mutex
	cluster string
	owned   uint64 // for the events about its host's processes
	claims  uint64 // for the events about its clients
}

// advance takes a mark from a server of a cluster, and reports which events were missed. own is the
// agent's incarnation.
func (c *cursor) advance(cluster string, m peerwire.Mark, own schema.Incarnation) (owned, claims bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// The indexes of a restored cluster say nothing about those of the lost one.
	if cluster != c.cluster || m.Index < c.owned {
		c.cluster, c.owned, c.claims = cluster, 0, 0
		owned, claims = true, true
	}
	owned, c.owned = owned || m.Last > c.owned, m.Index
	if m.Node == own { // otherwise the next ping names the incarnation, and another mark follows
		claims, c.claims = claims || m.LastOfNode > c.claims, m.Index
	}
	return owned, claims
}

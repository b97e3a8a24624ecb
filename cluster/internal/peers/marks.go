package peers

import (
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

// marks is a server's record of the events for one peer. Set.mu guards it.
type marks struct {
	last  uint64 // the last entry that had an event for the peer, or may have had one
	known uint64 // events for Peer.inc count in last only after this entry
}

// SetLeading begins or ends the sending of events and marks.
func (ps *Set) SetLeading(leads bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.leads = leads
	for p := range ps.all {
		ps.addMark(p)
		p.out.Flush()
	}
}

// BeginTerm notes the table's last fence at the start of this server's term. Push adds the grants, while lasts reports that term.
//
// Raft may apply the next leader's entries before it tells this one that it is deposed. If a mark had their fences, the agent
// would name this server as their source, and the next leader would take them for grants that its table has lost.
func (ps *Set) BeginTerm(last schema.Fence, lasts func() bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.fence, ps.termLasts = max(ps.fence, last), lasts
}

// SkipTo notes that a snapshot has replaced the entries up to index.
func (ps *Set) SkipTo(index uint64) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.index = index
	for p := range ps.all {
		p.marks.last = index
	}
}

// addMark adds a mark to the next write to p, if this server leads. The caller holds ps.mu.
func (ps *Set) addMark(p *Peer) {
	if !ps.leads || !p.Hello.Marks {
		return
	}
	m := peerwire.Mark{Index: ps.index, Last: p.marks.last, Fence: ps.fence}
	if ps.byIncarnation[p.inc] == p {
		m.Node, m.LastOfNode = p.inc, max(p.marks.last, p.marks.known)
	}
	p.out.Add(peerwire.FrameMark, m.Append(make([]byte, 0, peerwire.MaxMark)))
}

// mark is addMark for a caller that does not hold ps.mu.
func (ps *Set) mark(p *Peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.addMark(p)
}

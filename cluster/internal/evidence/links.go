package evidence

import (
	"maps"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// emptyGrace caps Config.NodeGrace for a node without waiters. Ending such a node's incarnation loses
// nothing. While the disconnected node stays in the table, every order for all nodes is refused.
const emptyGrace = 10 * time.Second

// Link is a server's contact with one incarnation of a node.
type Link struct {
	Connected bool
	Heard     time.Time
}

// Links lists the incarnations that have been connected to this server, its own included. It must be
// older than the table that the step sees. Otherwise a node that joins in between would seem to have ended.
//
// Commands marks nodes as disconnected or connected. The first such marks of a term replace those of the
// previous leader. Batch ends the incarnations that have stayed away for too long: see also GivenUp and Ended.
type Links struct {
	Nodes map[schema.Incarnation]Link
	Dead  map[string]bool // by name: the servers whose process has certainly ended
}

// links is the leader's memory between two Links.
type links struct {
	began time.Time
	nodes map[schema.Incarnation]*tableNode
}

// tableNode is an incarnation in the table.
type tableNode struct {
	seen      time.Time // when this leader first found it there
	inherited bool      // it joined before this term
	// Marking a node as disconnected ends the orders that need it, and all their nodes thaw. So such a
	// node is awaited at the start of a term, for as long as it stays frozen without a leader.
	awaited bool
}

func (e Links) apply(s *step) {
	var nodes []schema.Node
	waits := make(map[schema.Incarnation]bool)
	s.View(func(m *fsm.View) {
		nodes = m.Nodes()
		s.links.follow(m, nodes, s.now)
		for _, node := range nodes {
			if !e.Nodes[node.Incarnation].Connected {
				waits[node.Incarnation] = m.Waits(node.Incarnation)
			}
		}
	})
	var away, back []schema.Incarnation
	for _, node := range nodes {
		link, met := e.Nodes[node.Incarnation]
		known := s.links.nodes[node.Incarnation]
		if link.Connected || s.since(s.links.began) >= s.OrderGrace {
			known.awaited = false
		}
		switch {
		case link.Connected && node.Away:
			back = append(back, node.Incarnation)
		case link.Connected, node.Away, known.awaited && !e.Dead[node.Name]:
		case met || known.inherited: // any other node has just joined, and may not have sent its number yet
			away = append(away, node.Incarnation)
		}
		if !link.Connected && s.since(latest(link.Heard, known.seen)) >= s.graceOf(waits[node.Incarnation]) {
			s.out.Batch = append(s.out.Batch, schema.NodeGone{Node: node.Incarnation})
			s.out.GivenUp = append(s.out.GivenUp, node)
		}
	}
	// Reconnected nodes come first. Otherwise their waiters would still be passed over when
	// NodesAway is applied, and a lock could go to a later waiter.
	for part := range slices.Chunk(back, schema.MaxNamed) {
		s.propose(schema.NodesBack{Nodes: part})
	}
	for part := range slices.Chunk(away, schema.MaxNamed) {
		s.propose(schema.NodesAway{Nodes: part})
	}
	// This leader has applied every entry that created an incarnation. So one that the table lacks has ended.
	for inc, link := range e.Nodes {
		if link.Connected && s.links.nodes[inc] == nil {
			s.out.Ended = append(s.out.Ended, inc)
		}
	}
	slices.Sort(s.out.Ended)
}

func (s *step) graceOf(hasWaiters bool) time.Duration {
	if hasWaiters {
		return s.NodeGrace
	}
	return min(s.NodeGrace, emptyGrace)
}

// follow brings l.nodes in line with the table's nodes.
func (l *links) follow(m *fsm.View, nodes []schema.Node, now time.Time) {
	first := l.nodes == nil
	var needed map[schema.Incarnation]bool
	if first {
		l.began, l.nodes, needed = now, make(map[schema.Incarnation]*tableNode), nodesInOrders(m)
	}
	inTable := make(map[schema.Incarnation]bool, len(nodes))
	for _, node := range nodes {
		inTable[node.Incarnation] = true
		if l.nodes[node.Incarnation] == nil {
			l.nodes[node.Incarnation] = &tableNode{seen: now, inherited: first, awaited: needed[node.Incarnation]}
		}
	}
	maps.DeleteFunc(l.nodes, func(inc schema.Incarnation, _ *tableNode) bool { return !inTable[inc] })
}

// nodesInOrders returns the nodes that open orders need: those with a part, and the requester of an
// attached order.
//
// Marking a node disconnected also ends its group freezes. So a new leader gives the nodes of an open order a grace
// period to reconnect, before it marks them. While the leader waits for a node, that node's waiters are not passed
// over. So the waiters behind them may have to wait too, even for locks that have nothing to do with the freeze.
func nodesInOrders(m *fsm.View) map[schema.Incarnation]bool {
	open, _ := m.Orders()
	need := make(map[schema.Incarnation]bool)
	for _, o := range open {
		if o.IsOver() {
			continue
		}
		for _, p := range o.Parts {
			need[p.Node] = true
		}
		if o.Requester != 0 {
			need[o.Requester] = true
		}
	}
	return need
}

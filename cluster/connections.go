package cluster

import (
	"context"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
)

// syncConnected records in the table which nodes are connected to this new leader, replacing the
// previous leader's record. Waiters of nodes that are not connected are passed over until their node
// connects. syncConnected runs before this term's first command, and returns the newest incarnation in
// the table.
//
// The log entries that it writes are stamped with base, which is the table's present time. With a
// later timestamp, holds could expire and locks could be granted before the table knows which nodes
// are connected.
func (n *Node) syncConnected(base fsm.Millis) fsm.Incarnation {
	for _, c := range n.connectionChanges(math.MaxUint64, n.nodesInOrders()) {
		n.raft.Apply(fsm.AppendEntry(nil, fsm.Entry{Now: base, Proposals: []fsm.Proposal{{Command: c}}}), 0)
	}
	var last fsm.Incarnation
	n.replica.View(func(m *fsm.Machine) {
		for _, node := range m.Nodes() {
			last = node.Incarnation
		}
	})
	return last
}

// trackConnections keeps the table's record of connected nodes up to date while this node leads. When a
// connection ends, its node is marked disconnected. That entry comes after the connection's requests.
// The node's waiters are then passed over until it reconnects. One log entry can cover many nodes, and
// nothing is written while no connection changes. Each round also resends open orders, so a node that
// connects gets its parts.
//
// A round starts when peers.changed is signalled. The signal can come too early, for example before the
// node is in the table, so a ticker also starts rounds. The parameter "before" is explained at
// connectionChanges.
//
// Marking a node disconnected ends the orders that need it, and all nodes of those orders thaw.
// A new leader therefore gives the nodes of open orders time to reconnect. That time is
// Config.OrderGrace, which is also how long a node stays frozen without a leader.
func (n *Node) trackConnections(ctx context.Context, lead *leaderTerm, before fsm.Incarnation) {
	t := time.NewTicker(nodeCheckEvery)
	defer t.Stop()
	graceTimer := time.NewTimer(n.cfg.OrderGrace)
	defer graceTimer.Stop()
	awaited := n.nodesInOrders()
	for {
		n.resendOrders()
		n.endSilentOrders(ctx, lead)
		select {
		case <-ctx.Done():
			return
		case <-n.peers.changed:
		case <-t.C:
		case <-graceTimer.C:
			awaited = nil
		}
		for _, c := range n.connectionChanges(before, awaited) {
			if _, err := lead.do(ctx, c); err != nil {
				break // the term is ending
			}
		}
		n.tellGivenUp()
	}
}

// tellGivenUp notifies each connected node whose incarnation has ended. That happens if a node
// reconnects just as giveUpNodes gives it up. This leader has applied every entry that created an
// incarnation, so an incarnation that is missing from the table must have ended.
func (n *Node) tellGivenUp() {
	// Copy the map before reading the table. Otherwise a node that joins in between would seem to have
	// ended.
	n.peers.mu.Lock()
	by := maps.Clone(n.peers.byIncarnation)
	n.peers.mu.Unlock()
	own := n.pending.Incarnation()
	known := make(map[fsm.Incarnation]bool)
	n.replica.View(func(m *fsm.Machine) {
		for _, node := range m.Nodes() {
			known[node.Incarnation] = true
		}
	})
	if !known[own] {
		n.pending.GivenUp(own)
	}
	for inc, p := range by {
		if !known[inc] {
			p.out.Send(peerwire.FrameGivenUp, binary.AppendUvarint(nil, uint64(inc)))
		}
	}
}

// connectionChanges returns the commands that tell the table which nodes have connected or
// disconnected.
//
// The parameter "before" is the newest incarnation at the start of this term. A later incarnation belongs
// to a node that has just joined. Perhaps that node has not sent its new number over its connection yet.
// It has no waiters so far. It is marked disconnected only if this server has seen the incarnation
// connect, and the connection has ended since.
//
// The parameter "awaited" contains the nodes that are given time to reconnect. Such a node is marked
// disconnected only if its process is known to have ended.
func (n *Node) connectionChanges(before fsm.Incarnation, awaited map[fsm.Incarnation]bool) []fsm.Command {
	var nodes []fsm.Node
	n.replica.View(func(m *fsm.Machine) { nodes = m.Nodes() })
	own := n.pending.Incarnation()
	var dead map[string]bool
	if len(awaited) > 0 {
		dead = n.deadServers()
	}
	var away, back []fsm.Incarnation
	n.peers.mu.Lock()
	for _, node := range nodes {
		inc := node.Incarnation
		_, met := n.peers.lastContact[inc]
		switch here := inc == own || n.peers.byIncarnation[inc] != nil; {
		case node.Away && here:
			back = append(back, inc)
		case here:
			delete(awaited, inc) // it has reconnected, so it gets no grace if it disconnects again
		case awaited[inc] && !dead[node.Name]:
		case !node.Away && (met || inc <= before):
			away = append(away, inc)
		}
	}
	n.peers.mu.Unlock()
	// Reconnected nodes come first. Otherwise their waiters would still be passed over when
	// NodesAway is applied, and a lock could go to a later waiter.
	var list []fsm.Command
	for part := range slices.Chunk(back, fsm.MaxNamed) {
		list = append(list, fsm.NodesBack{Nodes: part})
	}
	for part := range slices.Chunk(away, fsm.MaxNamed) {
		list = append(list, fsm.NodesAway{Nodes: part})
	}
	return list
}

// nodesInOrders returns the nodes that open orders need. An order needs the nodes that have a
// part in it. An attached order ends when its requester's node is disconnected, so it needs that node too.
func (n *Node) nodesInOrders() map[fsm.Incarnation]bool {
	var open []*fsm.Order
	n.replica.View(func(m *fsm.Machine) { open, _ = m.Orders() })
	need := make(map[fsm.Incarnation]bool)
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

// deadServers returns the names of the servers whose process is known to have ended, and has not been
// restarted yet as far as this node can tell.
func (n *Node) deadServers() map[string]bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	dead := make(map[string]bool)
	for _, l := range n.links {
		if name := l.nameIfDead(); name != "" {
			dead[name] = true
		}
	}
	return dead
}

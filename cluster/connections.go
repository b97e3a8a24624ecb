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
// The log entries that it writes are stamped with lead.base, which is the table's present time. With a
// later timestamp, holds could expire and locks could be granted before the table knows which nodes
// are connected.
func (lead *leaderTerm) syncConnected() fsm.Incarnation {
	for _, c := range lead.connectionChanges(math.MaxUint64, lead.nodesInOrders()) {
		lead.writeEarly(c)
	}
	var last fsm.Incarnation
	lead.replica.View(func(m *fsm.Machine) {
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
func (lead *leaderTerm) trackConnections(ctx context.Context, before fsm.Incarnation) {
	t := time.NewTicker(nodeCheckEvery)
	defer t.Stop()
	graceTimer := time.NewTimer(lead.cfg.OrderGrace)
	defer graceTimer.Stop()
	awaited := lead.nodesInOrders()
	for {
		lead.resendOrders()
		lead.endSilentOrders(ctx)
		select {
		case <-ctx.Done():
			return
		case <-lead.peers.changed:
		case <-t.C:
		case <-graceTimer.C:
			awaited = nil
		}
		for _, c := range lead.connectionChanges(before, awaited) {
			if _, err := lead.do(ctx, c); err != nil {
				break // the term is ending
			}
		}
		lead.tellGivenUp()
	}
}

// tellGivenUp notifies each connected node whose incarnation has ended. That happens if a node
// reconnects just as giveUpNodes gives it up. This leader has applied every entry that created an
// incarnation, so an incarnation that is missing from the table must have ended.
func (lead *leaderTerm) tellGivenUp() {
	// Copy the map before reading the table. Otherwise a node that joins in between would seem to have
	// ended.
	lead.peers.mu.Lock()
	by := maps.Clone(lead.peers.byIncarnation)
	lead.peers.mu.Unlock()
	own := lead.server.pending.Incarnation()
	known := make(map[fsm.Incarnation]bool)
	lead.replica.View(func(m *fsm.Machine) {
		for _, node := range m.Nodes() {
			known[node.Incarnation] = true
		}
	})
	if !known[own] {
		lead.server.pending.GivenUp(own)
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
func (lead *leaderTerm) connectionChanges(before fsm.Incarnation, awaited map[fsm.Incarnation]bool) []fsm.Command {
	var nodes []fsm.Node
	lead.replica.View(func(m *fsm.Machine) { nodes = m.Nodes() })
	own := lead.server.pending.Incarnation()
	var dead map[string]bool
	if len(awaited) > 0 {
		dead = lead.server.router.deadServers()
	}
	var away, back []fsm.Incarnation
	lead.peers.mu.Lock()
	for _, node := range nodes {
		inc := node.Incarnation
		_, met := lead.peers.lastContact[inc]
		switch here := inc == own || lead.peers.byIncarnation[inc] != nil; {
		case node.Away && here:
			back = append(back, inc)
		case here:
			delete(awaited, inc) // it has reconnected, so it gets no grace if it disconnects again
		case awaited[inc] && !dead[node.Name]:
		case !node.Away && (met || inc <= before):
			away = append(away, inc)
		}
	}
	lead.peers.mu.Unlock()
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
func (lead *leaderTerm) nodesInOrders() map[fsm.Incarnation]bool {
	var open []*fsm.Order
	lead.replica.View(func(m *fsm.Machine) { open, _ = m.Orders() })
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

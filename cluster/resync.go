package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

// reloadIfAgent is called when the known leader has changed, and when a link has connected. At these
// times an agent may have missed events: the old connection may have lost some, and a new leader does
// not send the events that it applied before it began to lead. A server needs no reload, because it
// gets all events from its own log.
func (n *Node) reloadIfAgent() {
	if n.replica == nil {
		n.reload()
	}
}

// reload compares this node's clients and processes with the table, after events were missed. It
// cancels the previous comparison, which may still be waiting for a leader.
func (n *Node) reload() {
	ctx, cancel := context.WithCancel(n.ctx)
	n.mu.Lock()
	endEarlier := n.endReload
	n.endReload = cancel
	n.mu.Unlock()
	endEarlier()
	n.run(func() { n.resync(ctx) })
	n.run(func() { n.reloadOwned(ctx) })
}

// recoverClaims calls resync whenever the cluster has ended this node's incarnation, because
// the node was disconnected for too long.
func (n *Node) recoverClaims() {
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-n.pending.ReconcileDue():
			n.resync(n.ctx)
		}
	}
}

// resync updates this node's Claims, which are the requests and holds of its clients, from the
// table. It is called when the node may have missed events.
func (n *Node) resync(ctx context.Context) {
	for ctx.Err() == nil {
		list := n.pending.ClaimStates()
		if len(list) == 0 {
			return
		}
		err := n.readClaimStates(ctx, list)
		if err == nil {
			n.pending.Reconcile(list)
			return
		}
		n.log.Debug("cannot compare the requests and holds of this node's clients with the table yet", "error", err)
		pause(ctx, pingInterval)
	}
}

// reloadOwned reads the holds and waiters of this host's processes from the table, and updates
// the copy in n.liveness. It is called after events were missed.
func (n *Node) reloadOwned(ctx context.Context) {
	if n.cfg.Processes == nil {
		return
	}
	for ctx.Err() == nil {
		fences, tickets := n.liveness.Known()
		list, err := n.owned(ctx, n.liveness.Place())
		if err == nil {
			n.liveness.Adopt(list, fences, tickets)
			return
		}
		n.log.Debug("cannot compare the holds of processes with the table yet", "error", err)
		pause(ctx, pingInterval)
	}
}

// owned returns the holds and waiters with Autounlock whose process runs in p.
func (n *Node) owned(ctx context.Context, p liveness.Place) ([]liveness.Hold, error) {
	if n.replica == nil {
		return decoded[[]liveness.Hold](n.askServer(ctx, peerwire.AskOwned, mustJSON(p)))
	}
	t, err := n.Table(ctx, false)
	return liveness.HeldBy(p, t.Holds, t.Waits), err
}

package cluster

import (
	"context"
	"sync"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/fsm"
)

// resync brings a node up to date after it may have missed events of the table.
type resync struct {
	env
	table    tableReader
	pending  *pending.Requests
	liveness *liveness.Watch

	mu        sync.Mutex
	endReload func() // cancels the work that the latest call of reload has started
}

// reload compares this node's clients and processes with the table, after events were missed. It
// cancels the previous comparison, which may still be waiting for a leader.
func (rs *resync) reload() {
	ctx, cancel := context.WithCancel(rs.life.ctx)
	rs.mu.Lock()
	endEarlier := rs.endReload
	rs.endReload = cancel
	rs.mu.Unlock()
	endEarlier()
	rs.life.run(func() { rs.reloadClaims(ctx) })
	rs.life.run(func() { rs.reloadOwned(ctx) })
}

// recoverClaims calls reloadClaims whenever the cluster has ended this node's incarnation, because
// the node was disconnected for too long.
func (rs *resync) recoverClaims() {
	for {
		select {
		case <-rs.life.ctx.Done():
			return
		case <-rs.pending.ReconcileDue():
			rs.reloadClaims(rs.life.ctx)
		}
	}
}

// reloadClaims updates this node's Claims, which are the requests and holds of its clients, from the
// table. It is called when the node may have missed events.
func (rs *resync) reloadClaims(ctx context.Context) {
	for ctx.Err() == nil {
		list := rs.pending.ClaimStates()
		if len(list) == 0 {
			return
		}
		err := rs.table.readClaimStates(ctx, list)
		if err == nil {
			rs.pending.Reconcile(list)
			return
		}
		rs.log.Debug("cannot compare the requests and holds of this node's clients with the table yet", "error", err)
		pause(ctx, pingInterval)
	}
}

// reloadOwned reads the holds and waiters of this host's processes from the table, and updates
// the copy in rs.liveness. It is called after events were missed.
func (rs *resync) reloadOwned(ctx context.Context) {
	if rs.cfg.Processes == nil {
		return
	}
	for ctx.Err() == nil {
		fences, tickets := rs.liveness.Known()
		list, err := rs.table.owned(ctx, rs.liveness.Place())
		if err == nil {
			rs.liveness.Adopt(list, fences, tickets)
			return
		}
		rs.log.Debug("cannot compare the holds of processes with the table yet", "error", err)
		pause(ctx, pingInterval)
	}
}

// owned must not walk the table: after an election, all agents ask at once.
func (srv *server) owned(ctx context.Context, p liveness.Place) ([]liveness.Hold, error) {
	var holds []*fsm.Hold
	var waits []*fsm.Wait
	watched := func(o fsm.Origin) bool { return p.Has(fsm.Process{Host: o.Host, Boot: o.Boot, PID: 1}) }
	err := srv.view(ctx, func(m *fsm.Machine) { holds, waits = m.From(m.FindOrigins(watched)) })
	return liveness.HeldBy(p, holds, waits), err
}

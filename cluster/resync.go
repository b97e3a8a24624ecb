package cluster

import (
	"context"
	"sync"

	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// resync brings a node up to date after it has missed events of the table. It has two comparisons: that
// of the clients' claims, and that of the holds and waiters of this host's processes.
type resync struct {
	env
	table    tableReader
	router   *router
	pending  *pending.Requests
	liveness *liveness.Watch

	cursor   cursor
	ownedDue chan struct{} // like pending.Requests.ReconcileDue, for the other comparison
}

func (rs *resync) start() {
	rs.life.Run(func() { rs.compareWhen(rs.pending.ReconcileDue(), rs.reloadClaims) })
	rs.life.Run(func() { rs.compareWhen(rs.ownedDue, rs.reloadOwned) })
	if !rs.cfg.Agent && rs.cfg.Processes != nil {
		once := make(chan struct{}, 1)
		life.Signal(once)
		rs.life.Run(func() { rs.compareWhen(once, rs.reviewDoubts) })
	}
}

// reload asks for both comparisons.
func (rs *resync) reload() {
	rs.pending.MissedEvents()
	life.Signal(rs.ownedDue)
}

// heardMark asks for the comparisons that the leader's mark shows to be necessary.
func (rs *resync) heardMark(cluster string, m peerwire.Mark) {
	owned, claims := rs.cursor.advance(cluster, m, rs.pending.Incarnation())
	if claims {
		rs.pending.MissedEvents()
	}
	if owned {
		life.Signal(rs.ownedDue)
	}
}

// compareWhen completes a comparison after each signal, until the node stops. Only one is under way at a
// time, so a slow leader is not asked again.
func (rs *resync) compareWhen(due <-chan struct{}, compare func(context.Context) error) {
	for owed := false; rs.life.Context().Err() == nil; {
		if !owed {
			select {
			case <-due:
			case <-rs.life.Context().Done():
				return
			}
		}
		select {
		case <-due: // this comparison serves that signal too
		default:
		}
		ctx, cancel := rs.router.untilLeaderChanges(rs.life.Context()) // the old leader may never answer
		err := compare(ctx)
		owed = err != nil
		if owed {
			rs.log.Debug("cannot compare this node's requests and holds with the table yet", "error", err)
			_ = ctxtime.Sleep(ctx, peerwire.PingInterval)
		}
		cancel()
	}
}

// reloadClaims updates this node's Claims, which are the requests and holds of its clients, from the table.
func (rs *resync) reloadClaims(ctx context.Context) error {
	list := rs.pending.ClaimStates()
	if len(list) == 0 {
		return nil
	}
	err := rs.table.ReadClaimStates(ctx, list)
	if err == nil {
		rs.pending.Reconcile(list)
	}
	return err
}

// reloadOwned reads the holds and waiters of this host's processes from the table, and updates
// the copy in rs.liveness.
func (rs *resync) reloadOwned(ctx context.Context) error {
	if rs.cfg.Processes == nil {
		return nil
	}
	fences, queueNumbers := rs.liveness.Known()
	list, err := rs.table.Owned(ctx, rs.liveness.Place())
	if err == nil {
		rs.liveness.Adopt(list, fences, queueNumbers)
	}
	return err
}

// reviewDoubts follows the start of a server. The events of its log name the holds of its host, but not the
// doubts that it has had about them before its restart.
func (rs *resync) reviewDoubts(ctx context.Context) error {
	list, err := rs.table.Owned(ctx, rs.liveness.Place())
	if err == nil {
		rs.liveness.ReviewDoubts(list)
	}
	return err
}

// cursor says up to which log entry an agent has its events, or has begun to make up for them.
// The marks of package peers move it.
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

// Package reads answers questions about the lock table and its history on a server, without writing to the log.
//
// A read is linearizable if it sees every change that any client was told of before the read began. It takes three steps:
//
//  1. The leader's [Checker] finds the last committed command, and a quorum then confirms that this node still leads.
//     The index of that command and the leader's time make a [Point].
//  2. The server that was asked waits until its replica has applied that entry. Owner.CatchUp does these two steps.
//  3. The [Reader] looks at the replica.
//
// All methods of Reader are linearizable, unless their comment says otherwise or the caller asks for a stale read. A stale
// read skips the first two steps, so it works without a leader.
package reads

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/pace"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// historyLeaderWait is how long a query of the history waits for a leader. People need the history
// after an outage too, so the server then answers with what it has.
const historyLeaderWait = 5 * time.Second

// Owner is what a Reader needs from its server.
type Owner interface {
	// CatchUp waits until the replica has applied everything that was committed before the call.
	CatchUp(ctx context.Context) (Point, error)
	// CommandLines returns the command line of each process, or "" if it is not known.
	CommandLines(ctx context.Context, list []schema.Process) []string
	// OtherHistories returns the records of the other servers.
	OtherHistories() []history.Source
}

// Reader answers questions from one server's replica and history. Any goroutine may use it.
type Reader struct {
	owner   Owner
	replica *replica.Replica
	history *history.Store
	hosts   *pace.Gate
}

// New returns a reader. The gate hosts paces the reads that list all of one host.
func New(owner Owner, table *replica.Replica, past *history.Store, hosts *pace.Gate) *Reader {
	return &Reader{owner: owner, replica: table, history: past, hosts: hosts}
}

// View calls f with a table that contains everything that was committed before the call.
func (rd *Reader) View(ctx context.Context, f func(*fsm.View)) error {
	if _, err := rd.owner.CatchUp(ctx); err != nil {
		return err
	}
	rd.replica.View(f)
	return nil
}

// Status reports whether owner holds one of the locks. If not, the result names the owner of the first busy lock.
func (rd *Reader) Status(ctx context.Context, owner string, locks []string) (schema.Result, error) {
	var res schema.Result
	err := rd.View(ctx, func(m *fsm.View) {
		res = m.Status(owner, locks)
		if res.Code == schema.Granted {
			res.Ending = m.Hold(res.Fence).Ending
		}
	})
	return res, err
}

// Capture returns the replicated time, and a snapshot of the table.
func (rd *Reader) Capture(ctx context.Context, stale bool) (schema.Millis, *fsm.Snapshot, error) {
	leaderTime, err := rd.TimeOfRead(ctx, stale)
	if err != nil {
		return 0, nil, err
	}
	now, snap := rd.replica.Capture()
	return max(now, leaderTime), snap, nil
}

// TimeOfRead catches up, and returns the leader's time. For a stale read, it only returns 0.
func (rd *Reader) TimeOfRead(ctx context.Context, stale bool) (schema.Millis, error) {
	if stale {
		return 0, nil
	}
	r, err := rd.owner.CatchUp(ctx)
	return r.Now, err
}

// LocksOn returns the holds and waiters of one host.
func (rd *Reader) LocksOn(ctx context.Context, host string) (api.Locks, error) {
	r, err := rd.owner.CatchUp(ctx)
	if err != nil {
		return api.Locks{}, err
	}
	var l api.Locks
	err = rd.hosts.Do(ctx, func() {
		rd.replica.View(func(m *fsm.View) { l = view.OfHost(m, r.Now, host) })
	})
	return l, err
}

// HoldersOf describes all holds of one lock, without their command lines.
func (rd *Reader) HoldersOf(ctx context.Context, lock string) (api.Why, error) {
	r, err := rd.owner.CatchUp(ctx)
	if err != nil {
		return api.Why{}, err
	}
	var l *view.Lock
	rd.replica.View(func(m *fsm.View) { l = view.HoldersOf(m, r.Now, lock) })
	return l.Why(time.Now(), view.NoCommands), nil
}

// Obstacles returns what stands in the way of each concern.
func (rd *Reader) Obstacles(ctx context.Context, concerns []view.Concern) ([][]view.Obstacle, error) {
	r, err := rd.owner.CatchUp(ctx)
	if err != nil {
		return nil, err
	}
	var found [][]view.Obstacle
	rd.replica.View(func(m *fsm.View) { found = view.Obstacles(m, r.Now, concerns) })
	return found, nil
}

// Ended returns why a hold has ended, or CauseNone if it has not, or if this server has forgotten the cause.
func (rd *Reader) Ended(ctx context.Context, f schema.Fence) (schema.Cause, error) {
	if _, err := rd.owner.CatchUp(ctx); err != nil {
		return schema.CauseNone, err
	}
	return rd.replica.Cause(f), nil
}

// ReadClaimStates fills in what the table says about the requests in list.
func (rd *Reader) ReadClaimStates(ctx context.Context, list []pending.ClaimState) error {
	return rd.View(ctx, func(m *fsm.View) { FillClaimStates(m, list) })
}

// Why describes one lock, with the command lines of its holders.
func (rd *Reader) Why(ctx context.Context, lock, asker string) (api.Why, error) {
	r, err := rd.owner.CatchUp(ctx)
	if err != nil {
		return api.Why{}, err
	}
	var l *view.Lock
	rd.replica.View(func(m *fsm.View) { l = view.LockOf(m, r.Now, lock, asker) })
	return l.Why(time.Now(), func(list []schema.Process) []string { return rd.owner.CommandLines(ctx, list) }), nil
}

// Holds implements access.Cluster.Holds.
func (rd *Reader) Holds(ctx context.Context, q access.HoldQuery) (list []access.Hold, _ error) {
	r, err := rd.owner.CatchUp(ctx)
	if err != nil {
		return nil, err
	}
	rd.replica.View(func(m *fsm.View) { list = q.Answer(m, r.Now) })
	return list, nil
}

// Owned returns the holds and waiters with Autounlock whose process runs in p.
func (rd *Reader) Owned(ctx context.Context, p liveness.Place) ([]liveness.Hold, error) {
	_, err := rd.owner.CatchUp(ctx)
	if err != nil {
		return nil, err
	}
	return rd.OwnedNow(p), nil
}

// OwnedNow is Owned without catching up. It must not walk the table: after an outage, all agents ask at once.
func (rd *Reader) OwnedNow(p liveness.Place) []liveness.Hold {
	var holds []*schema.Hold
	var waits []*schema.Wait
	rd.replica.View(func(m *fsm.View) { holds, waits = m.From(m.FindOrigins(p.Covers())) })
	return liveness.HeldBy(p, holds, waits)
}

// ListOrders returns the open orders, or with all also the closed ones.
func (rd *Reader) ListOrders(ctx context.Context, all bool) ([]api.OrderInfo, error) {
	list := []api.OrderInfo{}
	var open, closed []*schema.Order
	var away map[schema.Incarnation]bool
	index, err := rd.owner.CatchUp(ctx)
	if err != nil {
		return nil, err
	}
	rd.replica.View(func(m *fsm.View) {
		open, closed = m.Orders()
		away = view.NodesAway(m)
	})
	if all {
		open = append(open, closed...)
	}
	slices.SortFunc(open, func(a, b *schema.Order) int { return cmp.Compare(a.ID, b.ID) })
	for _, o := range open {
		list = append(list, view.Order(o, away, index.Now))
	}
	return list, nil
}

// ReadService says whether a named job runs now.
func (rd *Reader) ReadService(ctx context.Context, q view.ServiceQuery) (s api.Service, err error) {
	r, err := rd.owner.CatchUp(ctx)
	if err != nil {
		return s, err
	}
	rd.replica.View(func(m *fsm.View) { s, err = view.Service(m, r.Now, q) })
	return s, err
}

// ReadHistory is a [history.Source]. Without a leader, it answers with what this server has.
func (rd *Reader) ReadHistory(ctx context.Context, q history.Query) (history.Page, error) {
	if q.Cursor == (history.Cursor{}) && !q.Stale {
		q.Stale = rd.lacksLeader(ctx)
	}
	return rd.HistoryReader().Page(ctx, q)
}

// lacksLeader waits until this server is up to date, and reports whether no leader has confirmed that.
func (rd *Reader) lacksLeader(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, historyLeaderWait)
	defer cancel()
	_, err := rd.owner.CatchUp(ctx)
	return err != nil
}

// HistoryReader returns a reader of the history that does not catch up.
func (rd *Reader) HistoryReader() history.Reader {
	return history.Reader{Store: rd.history, Table: rd.replica.Exclusive, View: rd.replica.View, Others: rd.owner.OtherHistories()}
}

// ListJobs is a [history.JobSource]. Without a leader, it answers with what this server has.
func (rd *Reader) ListJobs(ctx context.Context, q history.JobQuery) (api.Jobs, error) {
	q.Stale = q.Stale || rd.lacksLeader(ctx)
	return rd.HistoryReader().Jobs(ctx, q)
}

// FillClaimStates is ReadClaimStates for a table that is up to date.
func FillClaimStates(m *fsm.View, list []pending.ClaimState) {
	for i := range list {
		list[i].ReadFrom(m)
	}
}

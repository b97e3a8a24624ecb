package history

import (
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Pool is the state of a lock that has a stored count.
type Pool struct {
	Lock      string
	Used      uint32
	Elsewhere uint32
	Present
}

// StoredPools returns the pools with stored counts, sorted by name. view must call its argument with
// the table. The queues are read from a snapshot, so that their length delays no grant.
func StoredPools(view func(func(*fsm.View))) (pools []Pool) {
	var table *fsm.Snapshot
	view(func(m *fsm.View) {
		for _, stored := range m.Pools() {
			used, count := m.Slots(stored.Lock)
			pools = append(pools, Pool{stored.Lock, used, stored.Elsewhere().Slots, Present{Slots: count}})
		}
		if len(pools) > 0 {
			table = m.Snapshot()
		}
	})
	if table == nil {
		return nil
	}
	queues := queuesOf(table.Waits(), table.Now())
	for i, p := range pools {
		pools[i].Waiting, pools[i].LongestWait = queues[p.Lock].Waiting, queues[p.Lock].LongestWait
	}
	return pools
}

// queuesOf returns Waiting and LongestWait for each lock that has waiters.
func queuesOf(waits []*schema.Wait, tableTime schema.Millis) map[string]Present {
	now := schema.Moment{Table: tableTime, Unix: schema.Millis(time.Now().UnixMilli())}
	queues := make(map[string]Present)
	for _, w := range waits {
		for _, name := range w.Request.Locks {
			q := queues[name]
			queues[name] = Present{Waiting: q.Waiting + 1, LongestWait: max(q.LongestWait, int64(w.Waited(now)))}
		}
	}
	return queues
}

// ShowsPool reports whether the record tells the count of a pool.
func (r *Record) ShowsPool() bool { return r.Mode == schema.Slots && len(r.Locks) == 1 && r.Count > 0 }

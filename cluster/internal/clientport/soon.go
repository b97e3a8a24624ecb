package clientport

import (
	"container/list"
	"time"
)

// soonDelay keeps the preparations of the next waiter from competing with the start of the job before it.
const soonDelay = 20 * time.Millisecond

// joinQueue makes a subscriber the newest one for its lock. The caller has locked d.mu.
func (d *newsDesk) joinQueue(v *subscriber) {
	name := v.request.Locks[0]
	if d.queues[name] == nil {
		d.queues[name] = list.New()
	}
	v.queued = d.queues[name].PushBack(v)
}

// leaveQueue removes a subscriber, and may be repeated. If that was the oldest one for its lock, the next
// one hears "soon". This needs no word from the leader, and alerts at most one waiter of each node and lock.
// The caller has locked d.mu.
func (d *newsDesk) leaveQueue(v *subscriber) {
	if v.queued == nil {
		return
	}
	name := v.request.Locks[0]
	queue := d.queues[name]
	wasOldest := queue.Front() == v.queued
	queue.Remove(v.queued)
	v.queued = nil
	switch {
	case queue.Len() == 0:
		delete(d.queues, name)
	case wasOldest:
		next := queue.Front().Value.(*subscriber)
		time.AfterFunc(soonDelay, func() { d.tellSoon(next) })
	}
}

func (d *newsDesk) tellSoon(v *subscriber) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if v.queued != nil {
		v.soon.Store(true)
		v.wake()
	}
}

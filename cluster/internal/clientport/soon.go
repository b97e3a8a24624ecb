package clientport

import (
	"container/heap"
	"time"
)

// soonDelay keeps the preparations of the next waiter from competing with the start of the job before it.
const soonDelay = 20 * time.Millisecond

// localQueue is a heap of the subscribers for one lock. Its first one has the lowest queue number. The order
// of subscription would not do: requests that share a log entry subscribe in any order.
type localQueue []*subscriber

func (q localQueue) Len() int           { return len(q) }
func (q localQueue) Less(i, j int) bool { return q[i].queueNumber < q[j].queueNumber }

func (q localQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].index, q[j].index = i, j
}

func (q *localQueue) Push(x any) {
	v := x.(*subscriber)
	v.queue, v.index = q, len(*q)
	*q = append(*q, v)
}

func (q *localQueue) Pop() any {
	last := len(*q) - 1
	v := (*q)[last]
	v.queue, (*q)[last] = nil, nil
	*q = (*q)[:last]
	return v
}

// joinQueue adds a subscriber to those for its lock. The caller has locked d.mu.
func (d *newsPoller) joinQueue(v *subscriber) {
	name := v.request.Locks[0]
	if d.queues[name] == nil {
		d.queues[name] = new(localQueue)
	}
	heap.Push(d.queues[name], v)
}

// leaveQueue removes a subscriber, and may be repeated. If that was the oldest one for its lock, the next
// one hears "soon". This needs no word from the leader, and alerts at most one waiter of each node and lock.
// The caller has locked d.mu.
//
// The start of a Go program would slow each hand-over down, so a waiter starts its shepherd at this hint. The copier of
// --log and the relay of --docker start at the same moment. The hint may be early or missing. A waiter without the hint
// wakes when its grant arrives.
func (d *newsPoller) leaveQueue(v *subscriber) {
	queue, wasOldest := v.queue, v.index == 0
	if queue == nil {
		return
	}
	heap.Remove(queue, v.index)
	switch {
	case queue.Len() == 0:
		delete(d.queues, v.request.Locks[0])
	case wasOldest:
		next := (*queue)[0]
		time.AfterFunc(soonDelay, func() { d.tellSoon(next) })
	}
}

func (d *newsPoller) tellSoon(v *subscriber) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if v.queue != nil {
		v.soon.Store(true)
		v.wake()
	}
}

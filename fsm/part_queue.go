package fsm

import (
	"cmp"
	"iter"
	"slices"
)

// partQueue names the waiters for parts of one lock of one parent. Without a lock, it names all waiters
// for parts of the parent.
type partQueue struct {
	parent Fence
	lock   string
}

// countPart enters a waiter for a part in Machine.parts if n is 1, and removes it if n is -1.
func (m *Machine) countPart(c *claim, n int) {
	for _, name := range append([]string{""}, c.locks()...) {
		q := partQueue{c.wait.Request.parent(), name}
		if m.parts[q] == nil {
			m.parts[q] = new(rankTree)
		}
		m.parts[q].count(c.wait.rank(), &c.seats()[0], n)
		if m.parts[q].n == 0 {
			delete(m.parts, q)
		}
	}
}

// partQueues returns the queues of all parents, sorted.
func (m *Machine) partQueues() (list []partQueue) {
	for q := range m.parts {
		if q.lock != "" {
			list = append(list, q)
		}
	}
	slices.SortFunc(list, func(a, b partQueue) int { return cmp.Or(cmp.Compare(a.parent, b.parent), cmp.Compare(a.lock, b.lock)) })
	return list
}

// partCursor is the next waiter of one queue.
type partCursor struct {
	queue partQueue
	claim *claim
}

func (c partCursor) before(d partCursor) bool { return byRank(c.claim, d.claim) < 0 }

func (partCursor) movedTo(int) {}

// partWaiters returns the waiters of some queues by rank. It leaves a queue as soon as that is blocked:
// see readyPart. The caller may remove the waiter that it has just got.
func (m *Machine) partWaiters(queues []partQueue, blocked map[partQueue]bool) iter.Seq[*claim] {
	return func(yield func(*claim) bool) {
		var cursors heap[partCursor]
		for _, q := range queues {
			if t := m.parts[q]; t != nil {
				cursors.push(partCursor{q, t.first().claim})
			}
		}
		for last := (*claim)(nil); len(cursors) > 0; {
			c := cursors.remove(0)
			more := c.claim == last || yield(c.claim)
			if !more {
				return
			}
			last = c.claim
			if t := m.parts[c.queue]; t != nil && !blocked[c.queue] {
				if s := t.after(last.wait.rank()); s != nil {
					cursors.push(partCursor{c.queue, s.claim})
				}
			}
		}
	}
}

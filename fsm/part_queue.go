package fsm

import (
	"cmp"
	"iter"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// partQueue names the waiters for parts of one lock of one parent, except those that are passed over or barred.
// Without a lock, it names all waiters for parts of the parent.
type partQueue struct {
	parent schema.Fence
	lock   string
}

// partLine has the waiters of a partQueue.
type partLine struct {
	rankTree
	parent   schema.Fence
	division *division // nil for the queue without a lock; it may outlast the parent until grantParts
}

// countPartWaiter enters a waiter for a part in its queues if n is 1, and removes it if n is -1.
func (m *Machine) countPartWaiter(c *claim, n int) {
	parent := c.wait.Request.Parent()
	m.countInLine(partQueue{parent: parent}, c, n)
	for i := 0; i < len(c.locks()) && !c.absent; i++ {
		if !c.seats()[i].lock.bars(c) {
			m.countInLine(partQueue{parent, c.locks()[i]}, c, n)
		}
	}
	m.markPartsDirty(parent)
}

func (m *Machine) countInLine(q partQueue, c *claim, n int) {
	line := m.parts[q]
	if line == nil {
		line = &partLine{parent: q.parent}
		if m.parts[q] = line; q.lock != "" {
			line.division = m.division(q.parent, q.lock)
		}
	}
	line.count(c.wait.Rank(), &c.seats()[0], n)
	if line.n == 0 {
		delete(m.parts, q)
	}
	d := line.division
	if d == nil {
		return
	}
	d.queued += n
	d.returns.count(c.wait.Returned, n)
	i, found := slices.BinarySearchFunc(d.lines, q.parent, func(l *partLine, f schema.Fence) int { return cmp.Compare(l.parent, f) })
	if !found {
		d.lines = slices.Insert(d.lines, i, line)
	} else if line.n == 0 {
		d.lines = slices.Delete(d.lines, i, i+1)
	}
	m.keepDivision(d)
}

// setAbsent takes a waiter for a part out of the queues of its locks, or puts it back.
func (m *Machine) setAbsent(c *claim, absent bool) {
	m.countPartWaiter(c, -1)
	c.absent = absent
	m.countPartWaiter(c, 1)
}

// passOverParts does the work of passOver for those claims that wait for parts, and are newly passed over.
func (m *Machine) passOverParts(claims ...*claim) {
	for _, c := range claims {
		if c.wait.Request.Parent() != 0 && !c.absent && m.PassedOver(c.wait) {
			m.setAbsent(c, true)
		}
	}
}

// returningParts returns those claims that wait for parts, and are no longer passed over.
func (m *Machine) returningParts(claims ...*claim) (list []*claim) {
	for _, c := range claims {
		if c.absent && !m.PassedOver(c.wait) {
			list = append(list, c)
		}
	}
	return list
}

// requeueParts is requeue for the result of returningParts.
func (m *Machine) requeueParts(claims []*claim) {
	for _, c := range claims {
		m.want(&c.wait.Request)
		m.setAbsent(c, false)
	}
}

// markPartsDirty makes grantParts check the waiters of a parent.
func (m *Machine) markPartsDirty(parent schema.Fence) {
	if m.parts[partQueue{parent: parent}] != nil {
		m.dirtyParents = append(m.dirtyParents, parent)
	}
}

func (m *Machine) markDivisionDirty(d *division) {
	for _, line := range d.lines {
		m.markPartsDirty(line.parent)
	}
}

func (m *Machine) markAllPartsDirty() {
	for _, q := range m.partQueues() {
		m.markPartsDirty(q.parent)
	}
}

// partQueues returns the queues of all locks of all parents, sorted.
func (m *Machine) partQueues() (list []partQueue) {
	for q := range m.parts {
		if q.lock != "" {
			list = append(list, q)
		}
	}
	slices.SortFunc(list, func(a, b partQueue) int { return cmp.Or(cmp.Compare(a.parent, b.parent), cmp.Compare(a.lock, b.lock)) })
	return list
}

// queuesOf returns the queues that reach all waiters that can be granted or must end, under some parents.
func (m *Machine) queuesOf(parents ...schema.Fence) (list []partQueue) {
	for _, f := range parents {
		if !givesParts(m.Hold(f)) {
			list = append(list, partQueue{parent: f})
			continue
		}
		for _, name := range m.Hold(f).Locks {
			list = append(list, partQueue{f, name})
		}
	}
	return list
}

// partCursor is the next waiter of one queue.
type partCursor struct {
	queue partQueue
	claim *claim
}

func (c partCursor) before(d partCursor) bool { return byRank(c.claim, d.claim) < 0 }

func (partCursor) movedTo(int) {}

func (partCursor) fanOut() int { return 2 }

// partWaiters returns the waiters of some queues by rank. It leaves a queue as soon as that is blocked:
// see block. The caller may remove the waiter that it has just got.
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
				if s := t.after(last.wait.Rank()); s != nil {
					cursors.push(partCursor{c.queue, s.claim})
				}
			}
		}
	}
}

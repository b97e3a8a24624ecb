package schema

import "github.com/lockerd/lockerd/fsm/internal/wire"

// MaxLinks limits Cycle.Links.
const MaxLinks = 256

// Cycle describes a deadlock. It is never changed.
type Cycle struct {
	Text  string   // at most MaxReason bytes
	Locks []string // the locks that Text names
	Links []Link   // the first 256; the waiter of the first one has been told of the deadlock
}

// Link is a waiter in a [Cycle]. It is blocked by the outer hold of the next link. If that link has no
// outer hold, it is blocked by that link's waiter, which is earlier in the queue.
type Link struct {
	Outer       Fence // the hold that cannot end before the waiter is granted, or 0
	QueueNumber QueueNumber
	Lock        int // the lock that the waiter cannot get, as an index into its request's Locks
}

// FindDeadlocks searches the whole table for deadlocks, and brings fsm.View.Deadlocks up to date. If
// no waiter of a deadlock knows of it, one gets an [EventDeadlock]. From format 14 on, it first defers the waiters
// of fair pools that block a deadlocked waiter, and are in line beyond their users' portions.
type FindDeadlocks struct{}

func (FindDeadlocks) kind() byte { return kindFindDeadlocks }

// AppendCycle writes a deadlock.
func AppendCycle(b []byte, c *Cycle) []byte {
	b = wire.AppendUvarints(wire.AppendStrings(wire.AppendString(b, c.Text), c.Locks), uint64(len(c.Links)))
	for _, l := range c.Links {
		b = wire.AppendUvarints(b, uint64(l.Outer), uint64(l.QueueNumber), uint64(l.Lock))
	}
	return b
}

// ReadCycle reads the result of [AppendCycle].
func ReadCycle(r *wire.Reader) *Cycle {
	c := &Cycle{Text: r.Text(MaxReason, "cycle"), Locks: readTexts(r, "lock name")}
	for range r.Count(MaxLinks, 3, "links of a cycle") {
		c.Links = append(c.Links, Link{Outer: Fence(r.Uvarint()), QueueNumber: QueueNumber(r.Uvarint()), Lock: int(r.UpTo(MaxLocks-1, "index of a lock"))})
	}
	return c
}

package fsm

import (
	"cmp"
	"fmt"
	"slices"
)

// maxSurvey is like maxSearch, for the search of the whole table.
const maxSurvey = 8 * maxSearch

// maxLinks limits Cycle.Links.
const maxLinks = 256

// Cycle describes a deadlock. It is never changed.
type Cycle struct {
	Text  string   // at most MaxReason bytes
	Locks []string // the locks that Text names
	Links []Link   // the first 256; the waiter of the first one has been told of the deadlock
}

// Link is a waiter in a [Cycle]. It is blocked by the outer hold of the next link. If that link has no
// outer hold, it is blocked by that link's waiter, which is earlier in the queue.
type Link struct {
	Outer  Fence // the hold that cannot end before the waiter is granted, or 0
	Ticket Ticket
	Lock   int // the lock that the waiter cannot get, as an index into its request's Locks
}

// FindDeadlocks searches the whole table for deadlocks, and brings [Machine.Deadlocks] up to date. If
// no waiter of a deadlock knows of it, one gets an [EventDeadlock]. From format 14 on, it first defers the waiters
// of fair pools that block a deadlocked waiter, and are in line beyond their users' portions.
type FindDeadlocks struct{}

func (FindDeadlocks) kind() byte { return kindFindDeadlocks }

// waiter returns the waiter that has been told of the deadlock.
func (c *Cycle) waiter() Ticket { return c.Links[0].Ticket }

func byWaiter(a, b *Cycle) int { return cmp.Compare(a.waiter(), b.waiter()) }

// Deadlocks returns the known deadlocks whose holds and waiters are all still in the table.
func (m *Machine) Deadlocks() []*Cycle {
	ended := func(l Link) bool {
		return m.waits.byKey.get(uint64(l.Ticket)) == nil || l.Outer != 0 && m.Hold(l.Outer) == nil
	}
	return slices.DeleteFunc(m.sortedCycles(), func(c *Cycle) bool { return slices.ContainsFunc(c.Links, ended) })
}

// Warned reports whether a waiter has been told that it is part of a deadlock.
func (m *Machine) Warned(t Ticket) bool { return m.cycles[t] != nil }

// DeadlocksChanged reports whether a [FindDeadlocks] would change the table.
func (m *Machine) DeadlocksChanged() bool {
	same := func(a, b *Cycle) bool { return slices.Equal(a.Links, b.Links) }
	return m.format >= FormatQueues && !slices.EqualFunc(m.survey(), m.sortedCycles(), same)
}

func (m *Machine) sortedCycles() (list []*Cycle) {
	for _, c := range m.cycles {
		list = append(list, c)
	}
	slices.SortFunc(list, byWaiter)
	return list
}

// noteCycle remembers a deadlock of which a waiter learns from its result.
func (m *Machine) noteCycle(c Cycle) {
	if c.Links != nil && m.format >= FormatQueues {
		m.cycles[c.waiter()] = new(c)
	}
}

func (m *Machine) findDeadlocks() Result {
	found := make(map[Ticket]*Cycle)
	for _, c := range m.untangleAll(m.survey()) {
		if found[c.waiter()] = c; !m.Warned(c.waiter()) {
			e := m.waitEvent(EventDeadlock, m.waits.byKey.get(uint64(c.waiter())).wait)
			e.Cycle = c
			m.events = append(m.events, e)
		}
	}
	m.cycles = found
	return Result{}
}

// survey returns one cycle of each deadlock, sorted by byWaiter. Cycles that share a claim are one deadlock.
func (m *Machine) survey() (list []*Cycle) {
	if len(m.cycles) == 0 && !m.nesting.mayHaveCycle() {
		return nil
	}
	steps, complete := m.explore(m.suspects(), maxSurvey)
	for _, knot := range knots(steps) {
		nested := slices.DeleteFunc(knot, func(s *step) bool {
			return s.kind != stepClaim || s.claim.wait == nil || len(s.claim.wait.Request.Inside) == 0
		})
		told := slices.MaxFunc(nested, func(a, b *step) int { return m.byNeedToKnow(a.claim.wait, b.claim.wait) })
		list = append(list, new(told.cycle()))
	}
	if !complete { // the search for a single request may have got further
		list = append(list, m.Deadlocks()...)
	}
	slices.SortStableFunc(list, byWaiter)
	return slices.CompactFunc(list, func(a, b *Cycle) bool { return byWaiter(a, b) == 0 })
}

// byNeedToKnow orders the nested waiters of a deadlock. Only the last one is told, because a client
// may give up then, and one is enough to end a cycle.
func (m *Machine) byNeedToKnow(a, b *Wait) int {
	weight := func(w *Wait) byte { return flagIf(m.Warned(w.Ticket), 2) | flagIf(w.Request.NoDeadlock, 1) }
	return cmp.Or(cmp.Compare(weight(a), weight(b)), cmp.Compare(a.Ticket, b.Ticket))
}

// suspects returns the waiters inside holds whose locks have waiters, sorted by ticket. Every cycle
// has such a waiter.
func (m *Machine) suspects() (list []*claim) {
	wanted := func(s seat) bool { return s.lock.waiting() > 0 }
	for outer, waiters := range m.inner {
		if c := m.holds.byKey.get(uint64(outer.Fence)); c != nil && slices.ContainsFunc(c.seats(), wanted) {
			list = append(list, waiters...)
		}
	}
	slices.SortFunc(list, byAge)
	return slices.Compact(list)
}

// knots returns the strongly connected components of the stuck steps that have a cycle, and sets
// step.knot. It uses Kosaraju's algorithm.
func knots(steps []*step) (list [][]*step) {
	var finished []*step
	var visit func(*step)
	visit = func(s *step) {
		if s.isStuck() && !s.visited {
			s.visited = true
			for _, dep := range s.on {
				visit(dep)
			}
			finished = append(finished, s)
		}
	}
	for _, s := range steps {
		visit(s)
	}
	for _, first := range slices.Backward(finished) {
		if first.knot != nil {
			continue
		}
		first.knot = first
		knot := []*step{first}
		for i := 0; i < len(knot); i++ {
			for _, user := range knot[i].users {
				if user.isStuck() && user.knot == nil {
					user.knot, knot = first, append(knot, user)
				}
			}
		}
		if len(knot) > 1 {
			list = append(list, knot)
		}
	}
	return list
}

func (m *Machine) checkCycles() error {
	for _, c := range m.sortedCycles() {
		for i, l := range c.Links {
			w := m.waits.byKey.get(uint64(l.Ticket))
			neverIssued := l.Ticket > m.ticket || l.Outer > m.fence
			ownWaiterGone := w == nil && i == 0
			unknownLock := w != nil && l.Lock >= len(w.seats())
			if neverIssued || ownWaiterGone || unknownLock {
				return fmt.Errorf("I8: the deadlock of ticket %d names a claim or a lock that does not exist", c.waiter())
			}
		}
	}
	return nil
}

func appendCycle(b []byte, c *Cycle) []byte {
	b = appendUvarints(appendStrings(appendString(b, c.Text), c.Locks), uint64(len(c.Links)))
	for _, l := range c.Links {
		b = appendUvarints(b, uint64(l.Outer), uint64(l.Ticket), uint64(l.Lock))
	}
	return b
}

func (r *reader) cycle() *Cycle {
	c := &Cycle{Text: r.text(MaxReason, "cycle"), Locks: r.texts("lock name")}
	for range r.count(maxLinks, 3, "links of a cycle") {
		c.Links = append(c.Links, Link{Outer: Fence(r.uvarint()), Ticket: Ticket(r.uvarint()), Lock: int(r.upTo(MaxLocks-1, "index of a lock"))})
	}
	return c
}

// knownCycles reads the deadlocks of a snapshot, after its waiters.
func (r *reader) knownCycles(m *Machine) {
	last := Ticket(0)
	for range r.count(len(m.waits.claims), 6, "deadlocks") {
		c := r.cycle()
		if len(c.Links) == 0 || c.waiter() <= last {
			r.object("a deadlock is empty or out of order")
			continue
		}
		last, m.cycles[c.waiter()] = c.waiter(), c
	}
}

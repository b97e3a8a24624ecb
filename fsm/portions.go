package fsm

import "cmp"

// portions sums up the holders and waiters of a fair pool by user.
type portions struct {
	users   map[string]*portion
	waiting int            // the number of users with a waiter
	next    heap[*portion] // the users with a deferred waiter, those with the fewest slots first
}

type portion struct {
	slots    int64 // of the holds, and of the waiters that are not deferred
	waiters  int
	deferred rankTree
	pos      int // in portions.next
}

func (a *portion) before(b *portion) bool {
	if a.slots != b.slots {
		return a.slots < b.slots
	}
	return byRank(a.deferred.first().claim, b.deferred.first().claim) < 0
}

func (a *portion) movedTo(i int) { a.pos = i }

func (*portion) fanOut() int { return 4 }

func newPortions(l *lock) *portions {
	p := &portions{users: make(map[string]*portion)}
	for _, r := range l.rows() {
		for s := r.head; s != nil; s = s.next {
			p.count(s, 1)
		}
	}
	return p
}

// countPortion adds a seat to the portions of its lock if n is 1, and removes it if n is -1.
func (s *seat) countPortion(n int) {
	if s.lock.portions != nil {
		s.lock.portions.count(s, n)
	}
}

// portionUser returns the user to whose portion a seat belongs. Guests count through their parents. A waiter that is
// passed over or barred does not count, so it blocks nobody and saves up no turns.
func (s *seat) portionUser() (user string, counts bool) {
	c := s.claim
	if c.hold != nil {
		return c.hold.UserName(), c.hold.Under() == 0
	}
	return c.wait.Request.UserName(), c.wait.Request.parent() == 0 && !c.passedOver && !s.lock.bars(c)
}

func (p *portions) count(s *seat, n int) {
	name, counts := s.portionUser()
	if !counts {
		return
	}
	u := p.users[name]
	if u == nil {
		u = new(portion)
		p.users[name] = u
	}
	w, wasListed := s.claim.wait, u.deferred.n > 0
	if w != nil {
		p.waiting += min(u.waiters+n, 1) - min(u.waiters, 1)
		u.waiters += n
	}
	if w != nil && w.Deferred {
		u.deferred.count(w.rank(), s, n)
	} else {
		u.slots += int64(n) * int64(cmp.Or(s.share().Take, MaxSlots)) // another mode takes the whole pool
	}
	switch hasDeferred := u.deferred.n > 0; {
	case hasDeferred && wasListed:
		p.next.fix(u.pos)
	case hasDeferred:
		p.next.push(u)
	case wasListed:
		p.next.remove(u.pos)
	}
	if u.slots == 0 && u.waiters == 0 {
		delete(p.users, name)
	}
}

// portionOf divides the count among the waiting users, and rounds up. A portion beyond the cap would only save up turns.
func portionOf(pool SetSlots, users int) uint32 {
	n := uint32(min(max(users, 1), MaxSlots))
	return smaller((pool.Count+n-1)/n, pool.PerUser)
}

// hasRoom reports whether a user who waits, or is about to, has less than a portion. u may be nil.
func (p *portions) hasRoom(u *portion, pool SetSlots) bool {
	return u == nil || u.slots < int64(portionOf(pool, p.waiting+1-min(u.waiters, 1)))
}

// due returns the deferred waiter that the pool must admit now, or nil. p may be nil.
func (p *portions) due(pool SetSlots) *claim {
	if p == nil || len(p.next) == 0 || !p.hasRoom(p.next[0], pool) {
		return nil
	}
	return p.next[0].deferred.first().claim
}

func (p *portions) hasSumsOf(other *portions) bool {
	for name, u := range other.users {
		v := p.users[name]
		if v == nil || v.slots != u.slots || v.waiters != u.waiters || v.deferred.n != u.deferred.n {
			return false
		}
	}
	return p.waiting == other.waiting && len(p.users) == len(other.users) && len(p.next) == len(other.next)
}

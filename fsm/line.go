package fsm

import (
	"cmp"
	"fmt"
	"slices"
)

// line is a row of waiters, sorted by rank. Its tree finds a place without a walk.
type line struct {
	row
	tree    rankTree
	returns bag[Millis] // Wait.Returned
	urgent  *rankTree   // see byUrgency
}

// join puts a waiter's seat in its place.
func (q *line) join(s *seat) {
	r := s.claim.wait.rank()
	if q.tail == nil || q.tail.claim.wait.rank().before(r) {
		q.push(s)
	} else {
		q.insert(s, q.tree.after(r))
	}
	q.tree.count(r, s, 1)
	q.returns.count(s.claim.wait.Returned, 1)
	if q.urgent != nil {
		q.urgent.count(s.claim.wait.urgency(), s, 1)
	}
}

func (q *line) leave(s *seat) {
	q.remove(s)
	q.tree.count(s.claim.wait.rank(), s, -1)
	q.returns.count(s.claim.wait.Returned, -1)
	if q.urgent != nil {
		q.urgent.count(s.claim.wait.urgency(), s, -1)
	}
}

// firstReturn returns the earliest Wait.Returned.
func (q *line) firstReturn() Millis {
	if q.returns.n < q.n {
		return 0
	}
	return q.returns.smallest()
}

func (q *line) check(name string) error {
	var returns bag[Millis]
	ok := q.tree.n == q.n && q.tree.first() == q.head
	for s := q.head; s != nil && ok; s = s.next {
		returns.count(s.claim.wait.Returned, 1)
		ok = q.tree.after(s.claim.wait.rank()) == s.next
	}
	if !ok || !returns.equal(q.returns) {
		return fmt.Errorf("I8: the index of the queue of %s is wrong", brief(name))
	}
	return nil
}

// bag is a multiset that ignores zeros.
type bag[T uint32 | Millis] struct {
	n      int
	values []bagged[T] // lowest first
}

type bagged[T any] struct {
	value T
	times int
}

// count adds a value n times. A negative n removes it.
func (b *bag[T]) count(value T, n int) {
	if value == 0 {
		return
	}
	i, found := slices.BinarySearchFunc(b.values, value, func(v bagged[T], value T) int { return cmp.Compare(v.value, value) })
	if !found {
		b.values = slices.Insert(b.values, i, bagged[T]{value: value})
	}
	b.n += n
	b.values[i].times += n
	if b.values[i].times == 0 {
		b.values = slices.Delete(b.values, i, i+1)
	}
}

// smallest returns 0 for an empty bag.
func (b *bag[T]) smallest() T {
	if b.n == 0 {
		return 0
	}
	return b.values[0].value
}

func (b *bag[T]) equal(other bag[T]) bool { return slices.Equal(b.values, other.values) }

package pace

import "slices"

// Queue holds work that is done in batches. Its items keep their order as long as each batch can take all of them.
// Under a backlog, the urgent ones pass the others. The zero value is empty. The caller must serialize all calls.
type Queue[T any] struct {
	urgent, other lane[T]
	arrivals      uint64
}

type item[T any] struct {
	value   T
	arrival uint64
	size    int
}

// Add appends an item. size is in the unit of [Queue.Take].
func (q *Queue[T]) Add(value T, size int, urgent bool) {
	l := &q.other
	if urgent {
		l = &q.urgent
	}
	q.arrivals++
	l.items = append(l.items, item[T]{value, q.arrivals, size})
}

// Len returns the number of items.
func (q *Queue[T]) Len() int { return q.urgent.len() + q.other.len() }

// Take appends the next batch to dst. It has at most n items, whose sizes add up to at most room, unless it is a single item.
//
// The first half of a batch goes by arrival, so nothing starves. The second half goes to urgent items first, if
// not all items fit. An item that is not urgent never passes an earlier one.
func (q *Queue[T]) Take(dst []T, n, room int) []T {
	crowded := q.Len() > n || !q.fits(room)
	for taken, used := 0, 0; taken < n && q.Len() > 0; taken++ {
		l := q.oldest()
		if crowded && (taken >= n/2 || used >= room/2) && q.urgent.len() > 0 {
			l = &q.urgent
		}
		used += l.first().size
		if used > room && taken > 0 {
			break
		}
		dst = append(dst, l.shift())
	}
	return dst
}

func (q *Queue[T]) fits(room int) bool {
	for _, l := range []*lane[T]{&q.urgent, &q.other} {
		for i := l.head; i < len(l.items) && room >= 0; i++ {
			room -= l.items[i].size
		}
	}
	return room >= 0
}

func (q *Queue[T]) oldest() *lane[T] {
	if q.other.len() == 0 || q.urgent.len() > 0 && q.urgent.first().arrival < q.other.first().arrival {
		return &q.urgent
	}
	return &q.other
}

// lane is a list that uses its memory again. Its items begin at head.
type lane[T any] struct {
	items []item[T]
	head  int
}

// keptItems is the largest capacity that an empty lane keeps.
const keptItems = 4096

func (l *lane[T]) len() int        { return len(l.items) - l.head }
func (l *lane[T]) first() *item[T] { return &l.items[l.head] }

func (l *lane[T]) shift() T {
	value := l.first().value
	*l.first() = item[T]{}
	l.head++
	switch {
	case l.len() == 0 && cap(l.items) > keptItems:
		*l = lane[T]{}
	case l.len() == 0, l.head > max(l.len(), keptItems):
		l.items, l.head = slices.Delete(l.items, 0, l.head), 0
	}
	return value
}

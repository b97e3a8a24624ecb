package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// treeWidth is the largest number of entries in one node of a rankTree.
const treeWidth = 32

// rankTree is a B+ tree of seats with distinct ranks, which also knows the position of each. Nodes are
// never merged, only dropped when they are empty. No result depends on its shape. The zero value is empty.
type rankTree struct {
	n      int
	leaves []ranked[*seat]     // only in the lowest nodes
	kids   []ranked[*rankTree] // the rank is a lower bound, except for the first kid
}

type ranked[T any] struct {
	rank  schema.Rank
	value T
}

// countBefore returns how many entries of a sorted list have a rank before r.
func countBefore[T any](list []ranked[T], r schema.Rank) int {
	low, high := 0, len(list)
	for low < high {
		if mid := (low + high) / 2; list[mid].rank.Before(r) {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low
}

// kidFor returns the index of the kid in which r belongs.
func (t *rankTree) kidFor(r schema.Rank) int {
	i := countBefore(t.kids[1:], r)
	if i+1 < len(t.kids) && t.kids[i+1].rank == r {
		i++
	}
	return i
}

// count adds s if n is 1, and removes it if n is -1.
func (t *rankTree) count(r schema.Rank, s *seat, n int) {
	if n < 0 {
		t.remove(r)
		for len(t.kids) == 1 {
			*t = *t.kids[0].value
		}
		return
	}
	t.add(r, s)
	if t.overfull() {
		*t = rankTree{n: t.n, kids: []ranked[*rankTree]{{value: new(*t)}}}
		t.splitKid(0)
	}
}

func (t *rankTree) overfull() bool { return len(t.leaves)+len(t.kids) >= treeWidth }

func (t *rankTree) add(r schema.Rank, s *seat) {
	t.n++
	if t.kids == nil {
		t.leaves = slices.Insert(t.leaves, countBefore(t.leaves, r), ranked[*seat]{r, s})
		return
	}
	i := t.kidFor(r)
	t.kids[i].value.add(r, s)
	if t.kids[i].value.overfull() {
		t.splitKid(i)
	}
}

func (t *rankTree) splitKid(i int) {
	left, right := t.kids[i].value, new(rankTree)
	var from schema.Rank
	if left.kids == nil {
		left.leaves, right.leaves = halves(left.leaves)
		from, right.n = right.leaves[0].rank, len(right.leaves)
	} else {
		left.kids, right.kids = halves(left.kids)
		from, right.n = right.kids[0].rank, seatsIn(right.kids)
	}
	left.n -= right.n
	t.kids = slices.Insert(t.kids, i+1, ranked[*rankTree]{from, right})
}

// halves gives the spare capacity to the second half, because queues grow at their ends.
func halves[T any](list []T) (first, second []T) {
	first = slices.Clone(list[:len(list)/2])
	return first, slices.Delete(list, 0, len(first))
}

func seatsIn(kids []ranked[*rankTree]) (n int) {
	for _, kid := range kids {
		n += kid.value.n
	}
	return n
}

func (t *rankTree) remove(r schema.Rank) {
	t.n--
	if t.kids == nil {
		i := countBefore(t.leaves, r)
		t.leaves = slices.Delete(t.leaves, i, i+1)
		return
	}
	i := t.kidFor(r)
	t.kids[i].value.remove(r)
	if t.kids[i].value.n == 0 {
		t.kids = slices.Delete(t.kids, i, i+1)
	}
}

// ahead returns the number of seats with a rank before r.
func (t *rankTree) ahead(r schema.Rank) (n int) {
	for t.kids != nil {
		i := t.kidFor(r)
		n, t = n+seatsIn(t.kids[:i]), t.kids[i].value
	}
	return n + countBefore(t.leaves, r)
}

// behind returns the number of seats with a rank after r.
func (t *rankTree) behind(r schema.Rank) int {
	return t.n - t.ahead(schema.Rank{Since: r.Since, QueueNumber: r.QueueNumber + 1})
}

// after returns the first seat with a rank after r, or nil.
func (t *rankTree) after(r schema.Rank) *seat {
	if t.kids != nil {
		for _, kid := range t.kids[t.kidFor(r):] {
			if s := kid.value.after(r); s != nil {
				return s
			}
		}
	}
	for _, leaf := range t.leaves[countBefore(t.leaves, r):] {
		if leaf.rank != r {
			return leaf.value
		}
	}
	return nil
}

// first returns the seat with the earliest rank, or nil.
func (t *rankTree) first() *seat {
	for t.kids != nil {
		t = t.kids[0].value
	}
	if t.n == 0 {
		return nil
	}
	return t.leaves[0].value
}

// last returns the seat with the latest rank. The tree must not be empty.
func (t *rankTree) last() *seat {
	for t.kids != nil {
		t = t.kids[len(t.kids)-1].value
	}
	return t.leaves[len(t.leaves)-1].value
}

// appendClaims appends the claims of all seats, by rank.
func (t *rankTree) appendClaims(dst []*claim) []*claim {
	for _, kid := range t.kids {
		dst = kid.value.appendClaims(dst)
	}
	for _, leaf := range t.leaves {
		dst = append(dst, leaf.value.claim)
	}
	return dst
}

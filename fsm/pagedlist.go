package fsm

import "sync/atomic"

// pagedList contains all holds or all waits of the table, in no order. Row i points to the Hold or
// Wait of claims[i]. The rows are stored in pages, which are copied on write: a snapshot shares the
// pages with the table, and the first later change to a page copies that page. So taking a snapshot
// copies one pointer for each page, not one for each of a million holds.
type pagedList[T any] struct {
	pages  []*page[T]
	age    uint64 // the number of snapshots taken
	claims []*claim
	byKey  index[uint64, claim]
}

const pageRows = 256

// A page is changed in place only while its age equals the age of its list. A snapshot may share an
// older page, so set copies it first. Rows beyond the end of the list are nil.
type page[T any] struct {
	age  uint64
	rows [pageRows]*T

	// One bit for each row whose value only the table has seen. Readers clear these bits, and several
	// may read at once. The bits decide whether a value is copied, and never what a command does.
	private [pageRows / 64]atomic.Uint64
}

func newPagedList[T any]() pagedList[T] { return pagedList[T]{byKey: newIndex((*claim).key)} }

// grow makes room for n rows in an empty list.
func (r *pagedList[T]) grow(n int) {
	r.claims = make([]*claim, 0, n)
	r.byKey.reserve(n)
}

func (r *pagedList[T]) at(row int32) *T { return r.pages[row/pageRows].rows[row%pageRows] }

func (r *pagedList[T]) set(row int32, v *T) {
	p := r.pages[row/pageRows]
	if p.age != r.age {
		p = &page[T]{age: r.age, rows: p.rows}
		r.pages[row/pageRows] = p
	}
	p.rows[row%pageRows] = v
	r.lend(row)
}

func (r *pagedList[T]) privateBit(row int32) (word *atomic.Uint64, bit uint64) {
	return &r.pages[row/pageRows].private[row%pageRows/64], 1 << (row % 64)
}

// setPrivate is set for a value that nobody else points to.
func (r *pagedList[T]) setPrivate(row int32, v *T) {
	r.set(row, v)
	word, bit := r.privateBit(row)
	word.Or(bit)
}

// isPrivate reports whether a value may be changed in place: neither a reader nor a snapshot has got
// it since setPrivate.
func (r *pagedList[T]) isPrivate(row int32) bool {
	word, bit := r.privateBit(row)
	return r.pages[row/pageRows].age == r.age && word.Load()&bit != 0
}

// lend makes a value immutable.
func (r *pagedList[T]) lend(row int32) {
	word, bit := r.privateBit(row)
	if word.Load()&bit != 0 {
		word.And(^bit)
	}
}

func (r *pagedList[T]) add(key uint64, v *T, c *claim) {
	c.pos = int32(len(r.claims))
	if len(r.claims) == len(r.pages)*pageRows {
		r.pages = append(r.pages, &page[T]{age: r.age})
	}
	r.set(c.pos, v)
	r.claims = append(r.claims, c)
	r.byKey.put(key, c)
}

func (r *pagedList[T]) remove(key uint64, c *claim) {
	last := int32(len(r.claims) - 1)
	if c.pos != last {
		r.set(c.pos, r.at(last))
		r.claims[c.pos] = r.claims[last]
		r.claims[c.pos].pos = c.pos
	}
	r.set(last, nil)
	r.claims[last] = nil
	r.claims = r.claims[:last]
	// Keep one empty page. Otherwise a hold that comes and goes at a page boundary would
	// allocate a new page each time.
	if n := len(r.pages); len(r.claims) <= (n-2)*pageRows {
		r.pages[n-1] = nil
		r.pages = r.pages[:n-1]
	}
	r.byKey.delete(key)
}

// share returns the present values. Later changes to the list do not affect them.
func (r *pagedList[T]) share() shared[T] {
	r.age++
	return shared[T]{pages: append([]*page[T](nil), r.pages...), n: len(r.claims)}
}

// shared is a read-only view of a pagedList at one moment.
type shared[T any] struct {
	pages []*page[T]
	n     int
}

// values returns a new slice with all values, in no order.
func (s shared[T]) values() []*T {
	list := make([]*T, 0, s.n)
	for _, p := range s.pages {
		list = append(list, p.rows[:min(pageRows, s.n-len(list))]...)
	}
	return list
}

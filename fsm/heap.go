package fsm

// heap is a heap in which no element comes before its parent. Unlike with
// container/heap, a push or a removal does not allocate an interface value.
type heap[T heapElement[T]] []T

type heapElement[T any] interface {
	before(T) bool
	movedTo(i int) // tells the element its new index

	// fanOut is the number of children, the same for all elements. It decides the order of equal elements,
	// so it must not change for a type that has such.
	fanOut() int
}

func (h heap[T]) parent(i int) int { return (i - 1) / h[i].fanOut() }

func (h *heap[T]) push(v T) {
	i := len(*h)
	*h = append(*h, v)
	v.movedTo(i)
	h.up(i)
}

// remove takes element i out of the heap, and returns it.
func (h *heap[T]) remove(i int) T {
	v, last := (*h)[i], len(*h)-1
	h.swap(i, last)
	clear((*h)[last:])
	*h = (*h)[:last]
	if i != last {
		h.fix(i)
	}
	return v
}

// fix restores the order after element i has changed.
func (h heap[T]) fix(i int) {
	h.down(i)
	h.up(i)
}

func (h heap[T]) up(i int) {
	for i > 0 {
		parent := h.parent(i)
		if !h[i].before(h[parent]) {
			return
		}
		h.swap(i, parent)
		i = parent
	}
}

func (h heap[T]) down(i int) {
	v := h[i]
	fanOut := v.fanOut()
	for first := fanOut*i + 1; first < len(h); first = fanOut*i + 1 {
		child := first
		for other := first + 1; other < min(first+fanOut, len(h)); other++ {
			if h[other].before(h[child]) {
				child = other
			}
		}
		if !h[child].before(v) {
			break
		}
		h[i] = h[child]
		h[i].movedTo(i)
		i = child
	}
	h[i] = v
	v.movedTo(i)
}

func (h heap[T]) swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].movedTo(i)
	h[j].movedTo(j)
}

package fakeserver

import (
	"sync"

	"github.com/lockerd/lockerd/transport"
)

// Table holds the locks. All servers of one cluster share it.
type Table struct {
	mu    sync.Mutex
	fence uint64
	holds map[string]*hold
	queue map[string][]*waiter
	dead  []string
}

type hold struct {
	owner string
	id    [16]byte
	fence uint64
	tell  func([]byte)

	renewed bool // a RENEW has arrived; the function tell now writes to its connection
}

type waiter struct {
	owner string
	id    [16]byte
	tell  func([]byte)
	mine  chan struct{} // closed when the lock is granted
	fence uint64
}

// NewTable returns an empty table.
func NewTable() *Table {
	return &Table{holds: map[string]*hold{}, queue: map[string][]*waiter{}}
}

func (t *Table) grant(l string, w *waiter) {
	if h := t.holds[l]; h != nil {
		w.fence = h.fence // the owner asks again, and gets its existing hold
	} else {
		t.fence++
		w.fence = t.fence
	}
	t.holds[l] = &hold{owner: w.owner, id: w.id, fence: w.fence, tell: w.tell}
	if w.mine != nil {
		close(w.mine)
	}
}

func (t *Table) end(l string) {
	delete(t.holds, l)
	if q := t.queue[l]; len(q) > 0 {
		t.queue[l] = q[1:]
		t.grant(l, q[0])
	}
}

func (t *Table) lose(l, cause, by string) {
	h := t.holds[l]
	h.tell(transport.AppendLost(nil, h.fence, cause, by))
	t.end(l)
}

// Hold gives lock l to owner.
func (t *Table) Hold(l, owner string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.grant(l, &waiter{owner: owner, tell: func([]byte) {}})
}

// Free ends the hold of lock l, and grants the lock to its first waiter.
func (t *Table) Free(l string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.end(l)
}

// Owner returns the owner of lock l, or "".
func (t *Table) Owner(l string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if h := t.holds[l]; h != nil {
		return h.owner
	}
	return ""
}

// Notify tells the holder of lock l that its hold is ending.
func (t *Table) Notify(l, cause string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.holds[l]
	h.tell(transport.AppendEnding(nil, h.fence, cause, ""))
}

// Lose is [Table.Free], and tells the holder the cause.
func (t *Table) Lose(l, cause string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lose(l, cause, "")
}

// Renewed reports whether a RENEW has arrived for the hold of lock l.
func (t *Table) Renewed(l string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.holds[l].renewed
}

// Waiters returns the length of the queue of lock l.
func (t *Table) Waiters(l string) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.queue[l])
}

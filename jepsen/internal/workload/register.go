package workload

import (
	"context"
	"slices"
	"strconv"
	"sync"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// Register is the data that a lock protects: a set that clients read and write as a whole. If two
// clients do so at the same time, the later write loses the element that the other client added.
type Register struct {
	mu    sync.Mutex
	set   []int
	fence uint64
	last  int
}

// Read returns the set, and records the reader's fence. From then on, Write refuses lower fences
// if its argument guard is true.
//
// If only Write recorded fences, an element could be lost, as follows. The new holder reads the set.
// Then the old holder adds an element, and its write is accepted. Finally the new holder writes the set
// back without that element.
func (r *Register) Read(fence uint64) []int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fence = max(fence, r.fence)
	return slices.Clone(r.set)
}

// Set returns the elements.
func (r *Register) Set() []int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.set)
}

// Write replaces the set, and says whether it did. If guard is set, it refuses a write whose
// fence is lower than one that the register has seen.
func (r *Register) Write(set []int, fence uint64, guard bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if guard && fence < r.fence {
		return false
	}
	r.set, r.fence = set, max(fence, r.fence)
	return true
}

// newElement returns a number that no client has added yet.
func (r *Register) newElement() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last++
	return r.last
}

// add adds an element to the set under a lock.
func (c *Client) add(ctx context.Context, a gen.Action) error {
	h, err := c.acquire(c.options(namesOf(a.Locks)))
	if h == nil {
		return err
	}
	r := &c.env.Register
	set := r.Read(h.Fence)
	_ = ctxtime.Sleep(ctx, a.Hold)
	c.write(set, h.Fence)
	c.release(h)
	return nil
}

// write adds a new element to a set that was read earlier, and writes the result to the register.
func (c *Client) write(set []int, fence uint64) {
	r := &c.env.Register
	v := r.newElement()
	op := history.Op{Process: c.process, Type: history.Invoke, F: history.Write, Fence: fence, Owner: c.user, Value: strconv.Itoa(v)}
	c.env.Rec.Add(op)
	op.Type = history.Fail
	if r.Write(append(set, v), fence, c.env.Guard) {
		op.Type = history.OK
	}
	c.env.Rec.Add(op)
}

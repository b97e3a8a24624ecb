package reads

import (
	"context"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/propose"
	"github.com/lockerd/lockerd/fsm/schema"
)

// LastCommand returns the index of the last committed entry with commands for the lock table. It
// skips Raft's own entries: the table never applies those, so a read must not wait for one. The
// parameter commit is the index of the last committed entry of any kind. The parameter applied is
// the index of the last entry that the table has applied.
func LastCommand(log raft.LogStore, applied, commit uint64) (uint64, error) {
	for i := commit; i > applied; i-- {
		var l raft.Log
		if err := log.GetLog(i, &l); err != nil {
			return 0, fmt.Errorf("read log entry %d: %w", i, err)
		}
		if l.Type == raft.LogCommand {
			return i, nil
		}
	}
	return applied, nil
}

// Checker checks whether this node still leads. Every linearizable read needs this check: see
// section 6.4 of Ongaro's dissertation. Readers that arrive while a check is running wait, and share
// the next one.
type Checker struct {
	committed func() (uint64, error)
	verify    func() error
	run       func(func())

	mu      sync.Mutex
	waiting []chan confirmedIndex
	running bool
}

type confirmedIndex struct {
	index uint64
	err   error
}

// NewChecker returns a checker. The function committed returns the index that a read must wait for, verify
// asks a quorum to confirm that this node still leads, and run starts a goroutine.
func NewChecker(committed func() (uint64, error), verify func() error, run func(func())) *Checker {
	return &Checker{committed: committed, verify: verify, run: run}
}

// Index returns a committed index, after a quorum has confirmed that this node leads.
func (r *Checker) Index(ctx context.Context) (uint64, error) {
	ch := make(chan confirmedIndex, 1)
	r.mu.Lock()
	r.waiting = append(r.waiting, ch)
	if !r.running {
		r.running = true
		r.run(r.serve)
	}
	r.mu.Unlock()
	select {
	case got := <-ch:
		return got.index, got.err
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// serve answers until no reader waits. It ends at the latest when Raft shuts down.
func (r *Checker) serve() {
	for {
		r.mu.Lock()
		batch := r.waiting
		r.waiting = nil
		if len(batch) == 0 {
			r.running = false
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		var got confirmedIndex
		got.index, got.err = r.committed()
		if err := r.verify(); err != nil {
			got.err = fmt.Errorf("%w: %w", propose.ErrNotLeading, err)
		}
		for _, ch := range batch {
			ch <- got
		}
	}
}

// Point is the log index that a linearizable read has to wait for, together with the leader's
// replicated time. That time is ahead of the table's if no entry was written lately.
type Point struct {
	Index uint64
	Now   schema.Millis
}

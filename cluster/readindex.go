package cluster

import (
	"context"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/propose"
)

// lastCommand returns the index of the last committed entry with commands for the lock table. It
// skips Raft's own entries: the table never applies those, so a read must not wait for one. The
// parameter commit is the index of the last committed entry of any kind. The parameter applied is
// the index of the last entry that the table has applied.
func lastCommand(log raft.LogStore, applied, commit uint64) (uint64, error) {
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

// readChecker checks whether this node still leads. Every linearizable read needs this check: see
// section 6.4 of Ongaro's dissertation. Readers that arrive while a check is running wait, and share
// the next one.
type readChecker struct {
	committed func() (uint64, error) // returns the index that a read must wait for
	verify    func() error           // asks a quorum to confirm that this node still leads
	run       func(func())           // starts a goroutine

	mu      sync.Mutex
	waiting []chan confirmedIndex
	running bool
}

type confirmedIndex struct {
	index uint64
	err   error
}

// index returns a committed index, after a quorum has confirmed that this node leads.
func (r *readChecker) index(ctx context.Context) (uint64, error) {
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
func (r *readChecker) serve() {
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

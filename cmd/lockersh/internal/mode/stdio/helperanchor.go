package stdio

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// This file has the helper's pool of workers that open anchors. An anchor is a connection that keeps a hold alive at this host's node.

// maxAnchorWorkers is how many anchors a helper asks for at a time. All these requests go to the same node.
const maxAnchorWorkers = 16

// anchorWorkers take the anchors for the calls of a helper. A new connection needs a deep stack, which each hold would
// otherwise have to grow and then keep. So a few goroutines do that work. They end with the process.
type anchorWorkers struct {
	jobs        chan func()
	workers     chan struct{} // has a value for each worker
	noNodeUntil atomic.Int64  // on locker.Clock: until then, no call asks again whether this host has a node
}

func newAnchorWorkers() *anchorWorkers {
	return &anchorWorkers{jobs: make(chan func()), workers: make(chan struct{}, maxAnchorWorkers)}
}

// run waits until a worker has done the job. It fails if ctx ends before the job has begun.
func (d *anchorWorkers) run(ctx context.Context, job func() error) error {
	result := make(chan error, 1)
	do := func() { result <- job() }
	select {
	case d.jobs <- do:
		return <-result
	default:
	}
	select {
	case d.jobs <- do:
	case d.workers <- struct{}{}:
		go func() {
			for next := do; ; next = <-d.jobs {
				next()
			}
		}()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return <-result
}

func (d *anchorWorkers) knowsNoNode() bool { return int64(locker.Clock()) < d.noNodeUntil.Load() }

// A helperAnchor is the anchor of a call in a helper. No child of Java or Node has the helper's input, so the node
// sees all the work by itself. The anchor only lets the last status reach the cluster before
// the next grant. So only a job with a name needs one.
//
// If the program ends, the anchor keeps the lock until the helper has reported the last status. Otherwise a waiting
// call with --once-retry could repeat a run that has succeeded. The last status of a job without a name may reach the
// history just after the next grant.
type helperAnchor struct {
	work.Anchor
	workers *anchorWorkers
	named   bool
}

// Take implements keep.Anchor.
func (a *helperAnchor) Take(ctx context.Context, l *locker.Locker) error {
	if !a.named || a.workers.knowsNoNode() {
		return locker.ErrElsewhere
	}
	return a.workers.run(ctx, func() error {
		if a.workers.knowsNoNode() { // an earlier job may have learnt it meanwhile
			return locker.ErrElsewhere
		}
		err := a.Anchor.Take(ctx, l)
		nodeIsAway := errors.Is(err, locker.ErrNodeDown) || errors.Is(err, seek.ErrWatcherAway)
		if errors.Is(err, locker.ErrElsewhere) && !nodeIsAway {
			a.workers.noNodeUntil.Store(int64(locker.Clock() + freshTime))
		}
		return err
	})
}

package settle

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

const (
	// unseenTime limits the wait for the file systems that a job was not seen to write.
	unseenTime = 10 * time.Second
	// doubtTime limits each wait that might have nothing to do with the job, or with an outage.
	doubtTime = 5 * time.Minute
	// retryPause follows a call that has failed.
	retryPause = time.Second
)

// Calls are the calls that a file server can block. Each must return when its context ends.
type Calls struct {
	// Sync is like [netfs.Sync].
	Sync func(ctx context.Context, device string) error
	// Ask is like [netfs.Ask]. If it is nil, the devices need not belong to this kernel, and [Host.Await] only syncs.
	Ask func(ctx context.Context, device string) error
	// Run, if not nil, starts the goroutines that make the calls.
	Run func(func())
}

// A Host serves any number of waits at a time. They share their calls, and what they learn about outages.
type Host struct {
	// Hurried leaves out the second of calm, for a job that has probably ended by itself. An outage is still noticed.
	Hurried bool

	calls  Calls
	kernel kernel
	origin time.Time // all waits count their pauses from it, so that they share their looks

	syncs, asks *batches[string, error]
	looks       *batches[server, health]

	mu         sync.Mutex
	troubledAt map[netip.AddrPort]time.Time
}

// NewHost makes a Host whose goroutines end with ctx. The context of each wait must end no later.
func NewHost(ctx context.Context, calls Calls) *Host {
	if calls.Run == nil {
		calls.Run = func(f func()) { go f() }
	}
	h := &Host{calls: calls, kernel: thisKernel, origin: time.Now(), troubledAt: make(map[netip.AddrPort]time.Time)}
	h.syncs = newBatches(ctx, calls.Run, calls.Sync)
	h.asks = newBatches(ctx, calls.Run, calls.Ask)
	h.looks = newBatches(ctx, calls.Run, h.look)
	return h
}

// Await returns when the calls that dead processes have made on these file systems have very probably arrived.
// It fails only when ctx ends. If it takes long, another goroutine passes the reason to tell, and then each new reason.
func (h *Host) Await(ctx context.Context, writes fact.Writes, tell func(Wait)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := &waiter{Host: h, plan: h.planFor(writes), began: time.Now()}
	h.calls.Run(func() { w.reason.report(ctx, tell) })

	calm := briefCalm
	if h.Hurried {
		calm = 0
	}
	// These come first, because a sync could sit out an outage unnoticed.
	w.awaitCalm(ctx, calm)
	w.awaitUnwatched(ctx)
	for ctx.Err() == nil {
		began := time.Now()
		err := w.syncOnce(ctx)
		if err == nil && time.Since(began) < briefCalm {
			break
		}
		// On a soft mount, sync(2) gives up in silence, and TCP still has the writes.
		hadTrouble := w.awaitCalm(ctx, 0)
		if err == nil && !hadTrouble {
			break
		}
		_ = ctxtime.Sleep(ctx, retryPause) // the loop's condition looks at ctx
	}
	return context.Cause(ctx)
}

// A waiter is the state of one call of Await.
type waiter struct {
	*Host
	plan
	began       time.Time
	failedSince time.Time // of the first call that a server has not answered
	syncFailure string    // see Wait.Failure
	reason      reason
}

// syncOnce prefers the job's own file systems. A sync of all needs no access to a mount, but also waits for the
// servers of other jobs.
func (w *waiter) syncOnce(ctx context.Context) error {
	needsAll := w.incomplete
	for _, m := range w.mounts {
		if w.syncFailure == "" {
			w.reason.set(Wait{Server: serverName(m)})
		}
		err := call(ctx, w.syncs, m.Device)
		needsAll = needsAll || err != nil
		if w.calls.Ask != nil {
			err = errors.Join(err, call(ctx, w.asks, m.Device))
		}
		err = w.noteUnanswered(err)
		if err != nil {
			return err
		}
	}
	if !needsAll && !w.mayBeMore {
		return nil
	}
	w.reason.set(Wait{AllMounts: true, Failure: w.syncFailure})
	if !needsAll {
		ctx, cancel := context.WithTimeout(ctx, unseenTime)
		defer cancel()
		_ = call(ctx, w.syncs, netfs.AllDevices) // nothing says that the job has written there
		return nil
	}
	err := call(ctx, w.syncs, netfs.AllDevices)
	if errors.Is(err, netfs.ErrNoAnswer) {
		return w.noteUnanswered(err)
	}
	if err != nil {
		w.syncFailure = err.Error()
	}
	return err
}

// noteUnanswered returns the error of a call that has timed out, until such calls have been repeated for doubtTime.
func (w *waiter) noteUnanswered(err error) error {
	if !errors.Is(err, netfs.ErrNoAnswer) {
		return nil
	}
	if w.failedSince.IsZero() {
		w.failedSince = time.Now()
	}
	if time.Since(w.failedSince) >= doubtTime {
		return nil
	}
	return err
}

func call(ctx context.Context, b *batches[string, error], device string) error {
	result, err := b.join(device).await(ctx)
	return errors.Join(result, err)
}

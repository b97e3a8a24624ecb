package settle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// AwaitForNode is [Host.Await] for a process that stands in for a missing node. Such a process has come too late
// to see an outage, and a container sees no connection of its host. So it assumes that each NFS server has just had an
// outage, and needs prompt answers through the job's own mounts for [LongCalm]. It fails if it lacks one of them.
//
// begin is called when the mounts are found, with the least time that the wait will take.
func (h *Host) AwaitForNode(ctx context.Context, writes fact.Writes, begin func(least time.Duration)) error {
	lacksSource := func(m fact.Mount) bool { return m.Source == "" }
	if writes.Incomplete || len(writes.Mounts) == 0 || slices.ContainsFunc(writes.Mounts, lacksSource) {
		return errors.New("the job has not named all its file systems")
	}
	table := h.kernel.mounts()
	var onNFS []fact.Mount
	var least time.Duration
	for _, m := range writes.Mounts {
		if !isMounted(table, m) {
			return fmt.Errorf("this process lacks the job's mount of %s (device %s)", m.Source, m.Device)
		}
		_, isNFS := serverOf(table, m.Device)
		if isNFS {
			onNFS, least = append(onNFS, m), LongCalm
		}
	}
	begin(least)
	err := h.awaitAnswers(ctx, onNFS)
	if err != nil {
		return err
	}
	return h.Await(ctx, writes, func(Wait) {})
}

// awaitAnswers returns when the mounts have given prompt answers for LongCalm. It fails if it cannot ask one of them.
func (h *Host) awaitAnswers(ctx context.Context, mounts []fact.Mount) error {
	for calmSince := time.Now(); len(mounts) > 0 && time.Since(calmSince) < LongCalm; {
		_ = ctxtime.Sleep(ctx, lookPause) // the calls look at ctx
		for _, m := range mounts {
			asked := time.Now()
			err := call(ctx, h.asks, m.Device)
			switch {
			case ctx.Err() != nil:
				return context.Cause(ctx)
			case errors.Is(err, netfs.ErrNoAnswer), time.Since(asked) > patience:
				calmSince = time.Now()
			case err != nil:
				return err
			}
		}
	}
	return nil
}

// awaitUnwatched takes the place of the watch for servers whose connections this process cannot see, as in a pod.
// A slow answer is the only sign of an outage there. The time of a flush is none, because it grows with the job's files.
func (w *waiter) awaitUnwatched(ctx context.Context) {
	for _, u := range w.unwatched {
		w.reason.set(Wait{Server: serverName(u.mount)})
		slow := w.answersSlowly(ctx, u.server)
		if !slow {
			continue
		}
		// An outage of the other servers could end unnoticed meanwhile, so the wait covers them too.
		var waits sync.WaitGroup
		for _, each := range w.unwatched {
			waits.Go(func() {
				err := w.awaitAnswers(ctx, []fact.Mount{each.mount})
				if err != nil {
					_ = ctxtime.Sleep(ctx, LongCalm) // the loss of a mount must not shorten the wait
				}
			})
		}
		waits.Wait()
		return
	}
}

// answersSlowly gives the mount more time if the server answers directly, because a call may queue behind a neighbour's writes.
func (h *Host) answersSlowly(ctx context.Context, s server) bool {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	brief, cancelBrief := context.WithTimeout(ctx, briefCalm)
	defer cancelBrief()
	return h.probe(brief, s) == troubled || h.callThroughMount(ctx, s) == troubled
}

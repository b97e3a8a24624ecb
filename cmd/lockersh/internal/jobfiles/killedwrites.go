package jobfiles

import (
	"context"
	"fmt"
	"sync"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/settle"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// This file delays the release of a killed job's lock until its NFS requests in flight have ended: see package settle.

// writesOf returns the writes that keep the lock after a kill, or the zero value.
func (f Set) writesOf(a holder.Flush) fact.Writes {
	switch {
	case f.Named != nil && f.Named.KeepLock():
		return *f.Named
	case a.Pinned && f.Seen != nil:
		return f.Seen()
	}
	return fact.Writes{}
}

// flushKilled is FlushAll for a killed job. For hurried, see settle.Host.
//
// The flush takes the place of the node's sync, which no signal could interrupt, and which waits for other jobs too.
// Files outside --files need no flush: the job's processes have ended, and close(2) has sent their writes.
func (f Set) flushKilled(ctx context.Context, l *locker.Locker, writes fact.Writes, hurried bool) holder.Flushed {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var tell sync.Once
	flush := sync.OnceValue(func() holder.Flushed {
		if len(f.Paths) > 0 {
			tell.Do(func() {}) // the flush has its own message
		}
		return f.FlushAll(ctx)
	})
	host := settle.NewHost(ctx, settle.Calls{Ask: asTask(netfs.Ask), Sync: func(context.Context, string) error {
		flush()
		return nil
	}})
	host.Hurried = hurried
	err := host.Await(ctx, writes, func(w settle.Wait) {
		w.AllMounts = false
		text := explain.KeptByWait(w)
		if !f.quiet {
			tell.Do(func() {
				fmt.Fprintf(outlet.Stderr(), "lockersh: the job has ended, but the lock is kept by %s\n", text)
			})
		}
		_ = l.KeptFor(ctx, fact.KeptWrites, text) // only an explanation is lost
	})
	if err != nil {
		return holder.Flushed{Err: err}
	}
	return flush()
}

// asTask makes a call return when its context ends.
func asTask(call func(device string) error) func(context.Context, string) error {
	return func(ctx context.Context, device string) error {
		return netfs.Run(ctx, func(*netfs.Task) error { return call(device) }, func(netfs.Progress) error { return nil })
	}
}

// FlushAfterExit is FlushUnder for work that is not our child. Older kernels may not tell whether a signal has ended it.
//
// FlushAfterExit then checks the file server once, and waits only if it finds an outage.
func (f Set) FlushAfterExit(l *locker.Locker, exit *pidfd.Exit) func(context.Context, holder.Flush) holder.Flushed {
	return func(ctx context.Context, a holder.Flush) holder.Flushed {
		if writes := f.writesOf(a); !a.Killed && writes.KeepLock() {
			status, known := exit.Status(work.ExitPatience)
			if !known || status > 128 {
				return f.flushKilled(ctx, l, writes, !known)
			}
		}
		return f.FlushUnder(l)(ctx, a)
	}
}

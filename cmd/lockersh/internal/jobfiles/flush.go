package jobfiles

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/threads"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file lists the files of a job, and flushes their cached writes to the file server before the release: see package netfs.

const (
	// ExitFiles is the status if the files cannot be refreshed or flushed.
	ExitFiles = holder.StatusOutputLost
	// fileHelpers is netfs.Files.Helpers, if the limit of tasks leaves twice as much room.
	fileHelpers = 7
)

// Set are the files that a lock protects, as one process of lockersh knows them.
type Set struct {
	netfs.Files
	Log   *Log // nil without --log
	quiet bool
	Owed  bool // lockersh needed a flush, and this process has taken its place

	// Named is the note of --files in the hold, or zero. Refresher.Prepare fills it, and all copies share it.
	Named *fact.Writes
	// Seen is work.Job.SeenWrites, if there is such a job.
	Seen func() fact.Writes
}

// New adds the log and the standard streams to the paths of --files.
func New(paths []string, log *Log, quiet bool) Set {
	f := Set{Files: netfs.Files{Paths: paths, Streams: slices.Clone(StandardStreams())}, Log: log, quiet: quiet, Named: new(fact.Writes)}
	if log != nil {
		f.Streams = append(f.Streams, netfs.Streams(int(log.file.Fd()))...)
	}
	return f
}

// NeedFlush reports whether writes may be pending when the work has ended.
func (f Set) NeedFlush() bool {
	return f.Owed || len(f.Paths) > 0 || slices.ContainsFunc(f.Streams, func(s netfs.Stream) bool { return s.Writes })
}

func (f Set) withHelpers() netfs.Files {
	if len(f.Paths) > 0 && threads.Room(2*fileHelpers) {
		f.Helpers = fileHelpers
	}
	return f.Files
}

// PathsForTakeover returns the paths in the form of transport.ToUTF8, for a process in any directory.
func (f Set) PathsForTakeover() (paths []string) {
	for _, path := range f.Paths {
		if !filepath.IsAbs(path) {
			dir, _ := syscall.Getwd() // a deleted directory has no files
			path = dir + "/" + path
		}
		paths = append(paths, transport.ToUTF8(path))
	}
	return paths
}

// FlushAll returns when the file server has the cached writes, or when ctx ends.
func (f Set) FlushAll(ctx context.Context) holder.Flushed {
	var tell sync.Once
	files, began := f.withHelpers(), time.Now()
	f.Log.beginFlush()
	err := netfs.Run(ctx, func(t *netfs.Task) error {
		f.Log.settle(t)
		err := files.Flush(t)
		return cmp.Or(err, outlet.TakeStreamFailure())
	}, func(p netfs.Progress) error {
		worthTelling := len(f.Paths) > 0 || time.Since(began) >= briefStall
		if worthTelling && !f.quiet {
			tell.Do(func() {
				fmt.Fprintf(outlet.Stderr(), "lockersh: the lock lasts until the file server has all writes; now at %s\n", transport.Printable(p.Path))
			})
		}
		return nil
	})
	if ctx.Err() != nil {
		return holder.Flushed{Err: err}
	}
	return holder.Flushed{Err: err, OutputLost: f.Log.endFlush()}
}

// FlushUnder returns keep.Frontend.Flush. If that takes long, lockctl why says so.
func (f Set) FlushUnder(l *locker.Locker) func(context.Context, holder.Flush) holder.Flushed {
	return func(ctx context.Context, a holder.Flush) holder.Flushed {
		if writes := f.writesOf(a); a.Killed && writes.KeepLock() {
			return f.flushKilled(ctx, l, writes, false)
		}
		note := time.AfterFunc(netfs.SlowTime, func() {
			_ = l.KeptFor(ctx, fact.KeptWrites, explain.KeptByWrites) // only an explanation is lost
		})
		defer note.Stop()
		return f.FlushAll(ctx)
	}
}

func FlushFailure(cause error) string {
	return "the file server may lack some writes: " + transport.Printable(cause.Error())
}

const WritesPending = "the file server has not confirmed all writes; they may still arrive, and damage the next holder's files"

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/threads"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file has the files of a job, and flushes them before its release: see package netfs.

const (
	// exitFiles is the status if the files cannot be refreshed or flushed.
	exitFiles = holder.StatusOutputLost
	// fileHelpers is netfs.Files.Helpers, if the limit of tasks leaves twice as much room.
	fileHelpers = 7
)

// jobFiles are the files that a lock protects, as one process of lockersh knows them.
type jobFiles struct {
	netfs.Files
	log   *jobLog // nil without --log
	quiet bool
	owed  bool // lockersh needed a flush, and this process has taken its place

	// named is the note of --files in the hold, or zero. prepareFiles fills it, and all copies share it.
	named *fact.Writes
	// seen is work.Job.SeenWrites, if there is such a job.
	seen func() fact.Writes
}

// newJobFiles adds the log and the standard streams to the paths of --files.
func newJobFiles(paths []string, log *jobLog, quiet bool) jobFiles {
	f := jobFiles{Files: netfs.Files{Paths: paths, Streams: slices.Clone(standardStreams())}, log: log, quiet: quiet, named: new(fact.Writes)}
	if log != nil {
		f.Streams = append(f.Streams, netfs.Streams(int(log.file.Fd()))...)
	}
	return f
}

// expectNeighbours is called at the grant g, before anything copies the files.
func (s *runState) expectNeighbours(g client.Grant) {
	if len(s.files.Paths) == 0 {
		return
	}
	if !keep.IsWhole(&s.locker, g) || len(g.Locks) < len(s.locker.Locks) { // another job may get another of the names
		s.files.Neighbours = netfs.NeighboursFromNow()
	}
}

// neighboursOfProcess is expectNeighbours for --release, which need not repeat the terms of the hold.
func (s *runState) neighboursOfProcess() *netfs.Neighbours {
	l, err := client.New(s.locker)
	if err != nil {
		return nil // the release reports it
	}
	ctx, cancel := context.WithTimeout(context.Background(), explainTime)
	defer cancel()
	holds, err := holders(ctx, l, s.locker.Locks)
	isPart := func(h client.HoldInfo) bool { return h.Mode != "exclusive" }
	isChoice := len(s.locker.Locks) > 1 && !s.locker.All
	if err != nil || isChoice || slices.ContainsFunc(holds, isPart) {
		return new(netfs.Neighbours)
	}
	return nil
}

// needFlush reports whether writes may be pending when the work has ended.
func (f jobFiles) needFlush() bool {
	return f.owed || len(f.Paths) > 0 || slices.ContainsFunc(f.Streams, func(s netfs.Stream) bool { return s.Writes })
}

func (f jobFiles) withHelpers() netfs.Files {
	if len(f.Paths) > 0 && threads.Room(2*fileHelpers) {
		f.Helpers = fileHelpers
	}
	return f.Files
}

// pathsForWill returns the paths in the form of transport.ToUTF8, for a process in any directory.
func (f jobFiles) pathsForWill() (paths []string) {
	for _, path := range f.Paths {
		if !filepath.IsAbs(path) {
			dir, _ := syscall.Getwd() // a deleted directory has no files
			path = dir + "/" + path
		}
		paths = append(paths, transport.ToUTF8(path))
	}
	return paths
}

// files returns the files in the shepherd or the keeper.
func (w *will) files(log *jobLog) jobFiles {
	var paths []string
	for _, path := range w.Files {
		paths = append(paths, transport.FromUTF8(path))
	}
	f := newJobFiles(paths, log, true)
	f.owed, f.Neighbours, f.named = w.Flushes, w.Neighbours, w.NamedWrites
	return f
}

// flush returns when the file server has the cached writes, or when ctx ends.
func (f jobFiles) flush(ctx context.Context) holder.Flushed {
	var tell sync.Once
	files, began := f.withHelpers(), time.Now()
	f.log.beginFlush()
	err := netfs.Run(ctx, func(t *netfs.Task) error {
		f.log.settle(t)
		err := files.Flush(t)
		return cmp.Or(err, takeStreamFailure())
	}, func(p netfs.Progress) error {
		worthTelling := len(f.Paths) > 0 || time.Since(began) >= briefStall
		if worthTelling && !f.quiet {
			tell.Do(func() {
				fmt.Fprintf(stderr, "lockersh: the lock lasts until the file server has all writes; now at %s\n", transport.Printable(p.Path))
			})
		}
		return nil
	})
	if ctx.Err() != nil {
		return holder.Flushed{Err: err}
	}
	return holder.Flushed{Err: err, OutputLost: f.log.endFlush()}
}

// flushUnder returns keep.Frontend.Flush. If that takes long, lockctl why says so.
func (f jobFiles) flushUnder(l *client.Locker) func(context.Context, holder.Flush) holder.Flushed {
	return func(ctx context.Context, a holder.Flush) holder.Flushed {
		if writes := f.writesOf(a); a.Killed && writes.KeepLock() {
			return f.flushKilled(ctx, l, writes, false)
		}
		note := time.AfterFunc(netfs.SlowTime, func() {
			_ = l.KeptFor(ctx, fact.KeptWrites, explain.KeptByWrites) // only an explanation is lost
		})
		defer note.Stop()
		return f.flush(ctx)
	}
}

// flushForProcess is the flush of --release. That lockersh does not know the --files of --for, but it has
// inherited the descriptors that the script keeps open.
func (s *runState) flushForProcess() error {
	files := s.files
	fds, _ := procfs.Self.FDs()
	files.Streams = netfs.Streams(fds...)
	if !files.needFlush() {
		return nil
	}
	if len(files.Paths) > 0 {
		files.Neighbours = s.neighboursOfProcess()
	}
	err := files.flush(context.Background()).Err
	if err != nil {
		s.flushFailed = true
		return errors.New(flushFailure(err))
	}
	return nil
}

func flushFailure(cause error) string {
	return "the file server may lack some writes: " + transport.Printable(cause.Error())
}

const writesPending = "the file server has not confirmed all writes; they may still arrive, and damage the next holder's files"

// outputs returns the value of work.Job.Outputs.
func (f jobFiles) outputs() (ids []netfs.FileID) {
	for _, s := range f.Streams {
		if s.Writes {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// endStartAtLoss lets a loss end a command that hangs in its own start, when the driver does not run yet.
func (a *attempt) endStartAtLoss() (stop func()) {
	started := make(chan struct{})
	timer := time.AfterFunc(netfs.SlowTime, func() {
		for a.lock.Locked() {
			select {
			case <-started:
				return
			case <-time.After(netfs.SlowTime):
			}
		}
		a.work.Lost()
	})
	return func() {
		timer.Stop()
		close(started)
	}
}

// refreshForCaller is refreshFiles for --stdio. The end of the input ends it too.
func (s *runState) refreshForCaller(l *client.Locker, signals <-chan os.Signal, in *input) (mount string, f *keep.Failure) {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	go func() {
		select {
		case <-in.ended:
			cancel(errInputEnded)
		case <-ctx.Done():
		}
	}()
	s.expectNeighbours(l.Grant())
	return s.prepareFiles(ctx, l, signals, nil)
}

// callerFrontend returns what --stdio does for its holder. mount is from refreshFiles.
func (s *runState) callerFrontend(l *client.Locker, signals <-chan os.Signal, in *input, mount string) keep.Frontend {
	front := keep.Frontend{Tell: s.tellCaller, Signals: signals, WatchWork: noteCutShort(l, s.locker.PID, in.caller, false)}
	if s.files.needFlush() {
		front.Flush = s.files.flushAfterInput(l, in)
	}
	if mount != "" && s.locker.Lease > 0 {
		front.Errands = append(front.Errands, func(ctx context.Context) { new(work.Warnings).NoteRisk(ctx, l, mount) })
	}
	return front
}

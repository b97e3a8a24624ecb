package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/transport"
)

// This file keeps lockersh from waiting in silence, or beyond --timeout, for a file server that hangs.

// briefStall is how long a file server may stall unnoticed by a job without --files. Such a job waits no longer
// for its refresh, and gets no message before, because cron would mail it.
const briefStall = 2 * netfs.SlowTime

// mayHaveFileServer goes by the mounts of the start.
var mayHaveFileServer = sync.OnceValue(netfs.MayBeMounted)

// standardStreams returns those that are on a network file system.
var standardStreams = sync.OnceValue(func() []netfs.Stream {
	return netfs.Streams(syscall.Stdin, syscall.Stdout, syscall.Stderr)
})

// serverHangs is the error if --timeout has passed during the wait for this file.
type serverHangs string

func (path serverHangs) Error() string {
	return "the time of --timeout has passed, and the file server of " + transport.Printable(string(path)) + " has not answered"
}

// A fileWait has the terms of a wait for a file server, before the work begins.
type fileWait struct {
	began time.Time
	limit time.Duration // 0 for none
	quiet bool
	asked bool // the job has --files
}

func (s *runState) fileWait() fileWait {
	return fileWait{s.waitBegan, s.locker.WaitLimit, s.opt.Quiet, len(s.opt.Files) > 0}
}

// slow returns the last argument of netfs.Run. A large tree may take longer than the limit, as long as its server answers.
func (w fileWait) slow() func(netfs.Progress) error {
	var stalled, busy sync.Once
	start := time.Now()
	return func(p netfs.Progress) error {
		path := transport.Printable(p.Path)
		switch {
		case p.Stalled() && w.limit > 0 && time.Since(w.began) >= w.limit:
			return serverHangs(p.Path)
		case w.quiet, !w.asked && time.Since(start) < briefStall:
		case p.Stalled():
			stalled.Do(func() { fmt.Fprintln(stderr, "lockersh: waiting for the file server of", path) })
		default:
			busy.Do(func() {
				fmt.Fprintf(stderr, "lockersh: still refreshing, now at %s after %d files; name less with --files to start sooner\n", path, p.Files)
			})
		}
		return nil
	}
}

// parseOptions is options.Parse for a user whose home directory may hang. If the error is a serverHangs, the
// options are those of the command line alone.
func parseOptions(args []string, began time.Time) (options.Options, error) {
	var typed options.Options
	if mayHaveFileServer() {
		typed = options.Typed(args)
		slow := fileWait{began, typed.Request().WaitLimit, typed.Quiet, len(typed.Files) > 0}.slow()
		defer clientconfig.Supervise(func(work func(*netfs.Task) error) error { return netfs.Run(context.Background(), work, slow) })()
	}
	opt, err := options.Parse(args, isUsableTerminal(syscall.Stderr))
	if errors.As(err, new(serverHangs)) {
		return typed, err
	}
	return opt, err
}

// openFiles opens the log, and finds the files that the lock protects. A long wait so far counts for --timeout.
func (s *runState) openFiles() (err error) {
	if s.opt.LogPath == "" || !mayHaveFileServer() {
		err = s.openLog()
	} else {
		err = netfs.Run(context.Background(), func(t *netfs.Task) error {
			t.Visit(s.opt.LogPath)
			return s.openLog()
		}, s.fileWait().slow())
	}
	if err != nil {
		return err
	}
	s.files = newJobFiles(s.opt.Files, s.log, s.opt.Quiet)
	if limit, spent := s.locker.WaitLimit, time.Since(s.waitBegan); limit > 0 && spent > netfs.SlowTime {
		s.locker.WaitLimit, s.waitBegan = max(limit-spent, min(limit, shortestWait)), time.Now()
	}
	return nil
}

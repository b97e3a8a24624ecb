package jobfiles

import (
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/transport"
)

// This file keeps lockersh from waiting in silence, or beyond --timeout, for an NFS server that hangs.

// briefStall is how long a file server may stall unnoticed by a job without --files. Such a job waits no longer
// for its refresh, and gets no message before, because cron would mail it.
const briefStall = 2 * netfs.SlowTime

// MayHaveFileServer goes by the mounts of the start.
var MayHaveFileServer = sync.OnceValue(netfs.MayBeMounted)

// StandardStreams returns those that are on a network file system.
var StandardStreams = sync.OnceValue(func() []netfs.Stream {
	return netfs.Streams(syscall.Stdin, syscall.Stdout, syscall.Stderr)
})

// ServerHangs is the error if --timeout has passed during the wait for this file.
type ServerHangs string

func (path ServerHangs) Error() string {
	return "the time of --timeout has passed, and the file server of " + transport.Printable(string(path)) + " has not answered"
}

// A Wait has the terms of a wait for a file server, before the work begins.
type Wait struct {
	Began time.Time
	Limit time.Duration // 0 for none
	Quiet bool
	Asked bool // the job has --files
}

// Slow returns the last argument of netfs.Run. A large tree may take longer than the limit, as long as its server answers.
func (w Wait) Slow() func(netfs.Progress) error {
	var stalled, busy sync.Once
	start := time.Now()
	return func(p netfs.Progress) error {
		path := transport.Printable(p.Path)
		switch {
		case p.Stalled() && w.Limit > 0 && time.Since(w.Began) >= w.Limit:
			return ServerHangs(p.Path)
		case w.Quiet, !w.Asked && time.Since(start) < briefStall:
		case p.Stalled():
			stalled.Do(func() { fmt.Fprintln(outlet.Stderr(), "lockersh: waiting for the file server of", path) })
		default:
			busy.Do(func() {
				fmt.Fprintf(outlet.Stderr(), "lockersh: still refreshing, now at %s after %d files; name less with --files to start sooner\n", path, p.Files)
			})
		}
		return nil
	}
}

package runner

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/freezer/checkpoint/self"
	"github.com/lockerd/lockerd/internal/holding/batch"
)

// If lockersh runs as root, an unprivileged process of the job can ask for a checkpoint too. All processes of the job must
// then belong to the caller's user alone, and have neither capabilities nor hidden memory (PR_SET_DUMPABLE). The checkpoint
// file belongs to that user, so a restart by root needs --trust.

// commandRequest is the command's own request for a checkpoint. There is one at a time.
type commandRequest struct {
	ctx    context.Context
	order  checkpoint.Order
	answer chan attempt
}

// listen opens a Unix socket for the command's requests, and puts the socket's path into the
// environment.
func (r *runner) listen() (l *net.UnixListener, err error) {
	if r.Dir == "" {
		l, err = listen(batch.RunDir(), r.Lock, maxSockets)
	} else {
		l, err = listenAlone(batch.RunDir(), r.Lock, predecessorTimeout)
	}
	if err != nil {
		return nil, err
	}
	return l, os.Setenv(self.SocketVariable, l.Addr().String())
}

// serve passes the command's requests on to runner.watch, until stop is called.
func (r *runner) serve(l *net.UnixListener) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	o := self.Options{
		Root: func(int) int { return r.root },
		Checkpoint: func(ctx context.Context, _ self.Event, o checkpoint.Order) (*checkpoint.Report, error) {
			q := &commandRequest{ctx: ctx, order: o, answer: make(chan attempt, 1)}
			select {
			case r.requests <- q:
			case <-ctx.Done():
				return nil, context.Cause(ctx)
			}
			select {
			case a := <-q.answer:
				return a.report, a.err
			case <-ctx.Done():
				return nil, context.Cause(ctx)
			}
		},
		Done: func(e self.Event) {
			if e.Err != nil && e.Root != 0 && e.Report == nil && r.Verbose {
				r.say("the checkpoint that process %d asked for has failed: %v", e.PID, e.Err)
			}
		},
	}
	served := make(chan error, 1)
	go func() { served <- self.Serve(ctx, l, o) }()
	return func() {
		cancel()
		if err := <-served; err != nil {
			r.say("%v", err)
		}
	}
}

// A restored command still has the environment that it was saved with, and finds the socket's path
// there. So the path must be the same on every host, and is made from the names of the locks. With
// --checkpointable but without --checkpoint, several lockersh processes on one host can need the same
// path, for example because they share a lock. All but the first then append a number.
const (
	socketSuffix = ".checkpoint"
	socketsLock  = ".lock" // no socket has this name: an escaped lock name never begins with a dot
	maxSockets   = 1000
	// maxSocketName keeps the path within sockaddr_un (unix(7)).
	maxSocketName = 64
)

func socketName(locks string) string {
	name, err := batch.FileName(locks)
	if err != nil || len(name) > maxSocketName {
		sum := sha256.Sum256([]byte(locks))
		// Hash a name that is too long. The hash gets a leading %, like an escaped byte, but with
		// 32 hexadecimal digits instead of two.
		name = fmt.Sprintf("%%%x", sum[:16])
	}
	return name
}

// predecessorTimeout is how long the previous lockersh with this lock may take to end.
const predecessorTimeout = 5 * time.Second

// pollInterval is the pause between two checks whether that lockersh has ended.
const pollInterval = 50 * time.Millisecond

// listenAlone opens the socket for a command with --checkpoint. If another lockersh listens at
// the path, listenAlone waits for it to end, and fails when patience has run out.
//
// The lock of such a command is exclusive, and we hold it. So a lockersh that keeps listening must
// hold a lock of the same name in another cluster. If both continued, they would write their fences
// to the same file (see package fencefile).
func listenAlone(dir, lock string, patience time.Duration) (*net.UnixListener, error) {
	for until := time.Now().Add(patience); ; time.Sleep(pollInterval) {
		l, err := listen(dir, lock, 1)
		if !errors.Is(err, unix.EADDRINUSE) {
			return l, err
		}
		if time.Now().After(until) {
			return nil, errors.New("another lockersh on this host has a lock of the same name in another cluster: use different names, or different hosts")
		}
	}
}

// listen opens a socket at the first free path. It tries at most maxPaths paths.
func listen(dir, locks string, maxPaths int) (l *net.UnixListener, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("create the socket for the command's checkpoint requests: %w", err)
		}
	}()
	if err := fencefile.MakeDir(dir); err != nil {
		return nil, err
	}
	// Only one lockersh at a time may look for a free path and remove abandoned sockets. So
	// lockersh locks a file that other users cannot open. It does not lock the directory
	// itself: every user who can read the directory could lock it too, and block lockersh.
	lockFile, err := os.OpenFile(filepath.Join(dir, socketsLock), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer lockFile.Close()
	if err := unix.Flock(int(lockFile.Fd()), unix.LOCK_EX); err != nil {
		return nil, fmt.Errorf("lock %s: %w", lockFile.Name(), err)
	}
	for n := range maxPaths {
		path := filepath.Join(dir, socketName(locks)+socketSuffix)
		if n > 0 {
			path += "." + strconv.Itoa(n+1)
		}
		l, err := self.Listen(path)
		if errors.Is(err, unix.EADDRINUSE) && abandoned(path) {
			if err := os.Remove(path); err != nil {
				return nil, err
			}
			l, err = self.Listen(path)
		}
		if !errors.Is(err, unix.EADDRINUSE) {
			return l, err
		}
	}
	return nil, fmt.Errorf("%w: all %d socket paths for this lock in %s are taken", unix.EADDRINUSE, maxPaths, dir)
}

// abandoned reports whether a killed process has left this socket behind, so that no process
// listens there.
func abandoned(path string) bool {
	conn, err := net.Dial("unix", path)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, unix.ECONNREFUSED)
}

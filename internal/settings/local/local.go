// Package local finds and starts the server of lockersh --local: a lockerd for one user on one
// host, without any network port.
//
// All of a user's clients must reach the same server, or two of them could hold the same lock.
// Clients find the server through its state directory. That path depends only on the home directory
// and the host's name, and not on XDG_RUNTIME_DIR or XDG_STATE_HOME, which cron jobs lack. The
// directory contains:
//
//	data/                  the server's data
//	input-of-local-server  its standard input, which tells jobs that it is not theirs
//	log                    its log
//	run                    a link to the directory with its sockets
//	server.lock            locked while the server runs, so there is only one
//	start.lock             locked while a client starts the server, so that no other client starts one
package local

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/host/account"
)

// Names of the sockets. Even a single server connects to itself as a peer. It uses a UNIX
// socket for that too, because other users could connect to a TCP port.
const (
	clientSocket = "sock"
	adminSocket  = "admin.sock"
	peerSocket   = "peer.sock"
)

const (
	// startTime is how long a server may take to start. The server may first have to wait until
	// the previous server has ended.
	startTime = 30 * time.Second

	lockPause = 5 * time.Millisecond
)

// statesDir is the parent of the state directories, below the home directory.
const statesDir = ".local/state/lockerd-local"

// stateDir returns the state directory, and creates it. Hosts may share a home directory, so
// each host has its own state directory.
func stateDir() (string, error) {
	home := account.Home()
	if home == "" {
		return "", errors.New("this user has no home directory for the data: set HOME")
	}
	host, err := os.Hostname()
	if err != nil {
		return "", fmt.Errorf("get this host's name: %w", err)
	}
	below := filepath.Join(statesDir, strings.ReplaceAll(host, "/", "_"))
	dir := filepath.Join(home, below)
	if filepath.Clean(home) == account.ListedHome() {
		dir = keepOld(dir, "/"+below, os.Getenv("HOME") == "/")
	}
	return dir, makeOurs(dir)
}

// keepOld chooses between the usual state directory and old, which earlier versions made for root
// with HOME=/. Its server may still run, and its data has the holds and the fences. So callers that
// used old go on using it, and the user's other callers join them unless they have data of their own.
func keepOld(usual, old string, usedOld bool) string {
	if account.Owns(old) && (usedOld || !account.Owns(usual)) {
		return old
	}
	return usual
}

// makeOurs creates a directory that only this user can enter. An existing directory keeps its
// mode, and must belong to this user.
func makeOurs(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if !account.Owns(dir) {
		return fmt.Errorf("%s belongs to another user", dir)
	}
	return nil
}

// socketPath returns the path of the named socket of the most recently started server.
func socketPath(dir, name string) (string, error) {
	sockets, err := os.Readlink(filepath.Join(dir, "run"))
	if err != nil {
		return "", err
	}
	// If the directory was in /tmp and has been removed, another user may have taken its name.
	if info, err := os.Lstat(sockets); err != nil || !account.OwnsDir(info) {
		return "", fmt.Errorf("%s is gone, or belongs to another user", sockets)
	}
	return filepath.Join(sockets, name), nil
}

func connect(ctx context.Context, dir string) (net.Conn, error) {
	path, err := socketPath(dir, clientSocket)
	if err != nil {
		return nil, err
	}
	return new(net.Dialer).DialContext(ctx, "unix", path)
}

// lockFile locks a file with flock(2). Closing the returned file releases the lock. While another
// process has the lock, lockFile retries, and calls needed() each time. If needed() returns false,
// lockFile gives up and returns nil, nil.
func lockFile(ctx context.Context, path string, needed func() bool) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		switch {
		case err == nil:
			return f, nil
		case err == syscall.EWOULDBLOCK && !needed():
			return nil, f.Close()
		case err == syscall.EWOULDBLOCK:
			err = context.Cause(ctx)
		}
		if err != nil {
			_ = f.Close()
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}
		time.Sleep(lockPause)
	}
}

// answers reports whether a server accepts connections.
func answers(ctx context.Context, dir string) bool {
	c, err := connect(ctx, dir)
	return err == nil && c.Close() == nil
}

func withStartTime(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, startTime, fmt.Errorf("still not ready after %v", startTime))
}

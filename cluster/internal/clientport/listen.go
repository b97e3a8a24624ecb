package clientport

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// dialLive is the time limit for the test connection that shows whether a server listens on a
// UNIX socket.
const dialLive = time.Second

// Listen opens a client port: network "tcp" with a host and port, or "unix" with a path.
// Listen replaces the socket file of a killed server. If a live server uses the file, the
// error is EADDRINUSE.
func Listen(ctx context.Context, network, address string) (net.Listener, error) {
	var lc net.ListenConfig
	if network != "unix" {
		ln, err := lc.Listen(ctx, network, address)
		if err != nil {
			return nil, fmt.Errorf("open the client port: %w", err)
		}
		return ln, nil
	}
	// If two servers start at once, both could find the old file stale, and the second would remove
	// the first one's new socket. The lock on the directory prevents that.
	unlock, err := lockDir(ctx, filepath.Dir(address))
	if err != nil {
		return nil, fmt.Errorf("open the client socket: %w", err)
	}
	defer unlock()
	if err := removeStale(ctx, address); err != nil {
		return nil, fmt.Errorf("open the client socket: %w", err)
	}
	ln, err := lc.Listen(ctx, network, address)
	if err != nil {
		return nil, fmt.Errorf("open the client socket: %w", err)
	}
	return ln, nil
}

// removeStale removes a socket file that nobody listens on.
func removeStale(ctx context.Context, path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if info.Mode().Type() != fs.ModeSocket {
		return fmt.Errorf("%s exists, but is not a socket", path)
	}
	ctx, cancel := context.WithTimeout(ctx, dialLive)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err == nil {
		conn.Close()
	}
	switch {
	case err == nil,
		errors.Is(err, syscall.EAGAIN),     // the server's backlog is full
		errors.Is(err, syscall.EPROTOTYPE): // an open socket of another type
		return fmt.Errorf("%s: %w by another server", path, syscall.EADDRINUSE)
	case errors.Is(err, syscall.ECONNREFUSED):
		return os.Remove(path)
	case errors.Is(err, fs.ErrNotExist):
		return nil // the server has just stopped, and has removed its socket
	}
	return fmt.Errorf("check whether another server uses the socket: %w", err)
}

// lockDir locks a directory with flock(2). If the process ends, the kernel releases the lock.
// Each process keeps the lock for at most dialLive.
func lockDir(ctx context.Context, dir string) (unlock func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 5*dialLive)
	defer cancel()
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return func() { f.Close() }, nil
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			f.Close()
			return nil, fmt.Errorf("lock %s: %w", dir, err)
		}
	}
}

package local

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxSocketPath is the longest path of a socket, in bytes (unix(7)).
const maxSocketPath = 107

// Server is the right to be the only local server of this user, until Close.
type Server struct {
	Data    string // the data directory
	Sockets string // the directory for the sockets
	lock    *os.File
}

// Claim makes this process the local server. It waits for a server that is stopping. If another
// server answers, the error wraps syscall.EADDRINUSE.
func Claim(ctx context.Context) (*Server, error) {
	dir, err := stateDir()
	if err != nil {
		return nil, err
	}
	ctx, cancel := withStartTime(ctx)
	defer cancel()
	lock, err := lockFile(ctx, filepath.Join(dir, "server.lock"), func() bool { return !answers(ctx, dir) })
	if lock == nil {
		if err == nil {
			err = fmt.Errorf("the local server of %s runs already: %w", dir, syscall.EADDRINUSE)
		}
		return nil, err
	}
	s := &Server{Data: filepath.Join(dir, "data"), lock: lock}
	if s.Sockets, err = makeSocketDir(dir); err == nil {
		link := filepath.Join(dir, "run")
		_ = os.Remove(link) // if it stays, Symlink fails
		err = os.Symlink(s.Sockets, link)
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// makeSocketDir creates a directory in the user's runtime directory, or else in the state
// directory. If their paths are too long for a socket, it creates one in /tmp.
func makeSocketDir(state string) (string, error) {
	sum := sha256.Sum256([]byte(state))
	for _, parent := range []string{os.Getenv("XDG_RUNTIME_DIR"), "/run/user/" + strconv.Itoa(os.Geteuid()), state} {
		if dir := filepath.Join(parent, fmt.Sprintf("lockerd-%x", sum[:4])); isOurs(parent) && len(filepath.Join(dir, AdminSocket)) <= maxSocketPath {
			return dir, makeOurs(dir)
		}
	}
	return os.MkdirTemp("/tmp", "lockerd-")
}

// Reachable reports whether clients can still find the socket. The runtime directory is removed
// when the user logs out. The server must then end, so that the next client can start a new one.
func (s *Server) Reachable() bool {
	path, err := socketPath(filepath.Dir(s.Data), ClientSocket)
	if err == nil {
		_, err = os.Stat(path)
	}
	return err == nil && filepath.Dir(path) == s.Sockets
}

// Detach closes the standard output, which tells the starting client that the server is ready. It
// also closes the other descriptors that the server has inherited from that client. They may be
// pipes whose readers wait for their end, or the anchor of a lock.
func Detach() error {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return err
	}
	for _, e := range entries {
		fd, _ := strconv.Atoi(e.Name())
		// The Go runtime opens all its own descriptors with close-on-exec.
		if bits, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && fd > 2 && bits&unix.FD_CLOEXEC == 0 {
			_ = unix.Close(fd)
		}
	}
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer null.Close()
	return unix.Dup2(int(null.Fd()), 1)
}

// Close lets another process become the server. The caller must have closed its sockets.
func (s *Server) Close() error {
	_ = os.Remove(s.Sockets) // the next server does not mind if it stays
	return s.lock.Close()
}

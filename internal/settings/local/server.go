package local

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// maxSocketPath is the longest path of a socket, in bytes (unix(7)).
const maxSocketPath = 107

// Server owns the sockets and the data directory of the local server. It keeps server.lock locked
// until Close, so no second local server starts. Only this user can reach its sockets.
type Server struct {
	Data                string // the data directory
	Client, Admin, Peer net.Listener

	lock    *os.File
	sockets string // the directory that contains the sockets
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
	s := &Server{
		Data: filepath.Join(dir, "data"), lock: lock,
		Client: &listener{name: clientSocket}, Admin: &listener{name: adminSocket}, Peer: &listener{name: peerSocket},
	}
	if err := s.listen(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// listen opens the sockets, and points the link "run" to their directory, for the clients.
func (s *Server) listen() (err error) {
	state := filepath.Dir(s.Data)
	if s.sockets, err = makeSocketDir(state); err != nil {
		return err
	}
	for _, l := range []net.Listener{s.Peer, s.Admin, s.Client} {
		if err := l.(*listener).moveTo(s.sockets); err != nil {
			return err
		}
	}
	link := filepath.Join(state, "run")
	_ = os.Remove(link) // if it stays, Symlink fails
	return os.Symlink(s.sockets, link)
}

// makeSocketDir creates a directory in the user's runtime directory, or else in the state
// directory. It skips a place that is not this user's directory, or whose path is too long for a
// socket. The last resort is /tmp.
func makeSocketDir(state string) (string, error) {
	sum := sha256.Sum256([]byte(state))
	for _, parent := range []string{os.Getenv("XDG_RUNTIME_DIR"), "/run/user/" + strconv.Itoa(os.Geteuid()), state} {
		if dir := filepath.Join(parent, fmt.Sprintf("lockerd-%x", sum[:4])); account.Owns(parent) && len(filepath.Join(dir, adminSocket)) <= maxSocketPath {
			return dir, makeOurs(dir)
		}
	}
	return os.MkdirTemp("/tmp", "lockerd-")
}

// StayReachable opens the sockets again if clients can no longer find them. A logout removes the
// runtime directory with the sockets, but jobs may keep running. Starting a new server instead would
// drop the connections that keep these jobs' locks held (their anchors). If StayReachable returns an
// error, the server must exit.
func (s *Server) StayReachable() error {
	own, err := s.lock.Stat()
	if named, _ := os.Stat(s.lock.Name()); err != nil || named == nil || !os.SameFile(own, named) {
		return fmt.Errorf("%s has been removed", s.lock.Name())
	}
	if path, err := socketPath(filepath.Dir(s.Data), clientSocket); err == nil {
		if _, err := os.Stat(path); err == nil {
			return nil
		}
	}
	return s.listen()
}

// Detach closes the standard output, which tells the starting client that the server is ready. It
// also closes the other descriptors that the server has inherited from that client. Such a
// descriptor may be a pipe whose reader waits for EOF, or a connection that keeps a lock held (an
// anchor).
func Detach() error {
	fds, err := procfs.Self.FDs()
	if err != nil {
		return err
	}
	for _, fd := range fds {
		// Go opens all its descriptors with close-on-exec, so one without that flag was inherited.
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

// Close closes the sockets, and lets another process become the server.
func (s *Server) Close() error {
	// Ignore errors: the sockets may be closed already, and a leftover directory does no harm.
	_, _, _, _ = s.Client.Close(), s.Admin.Close(), s.Peer.Close(), os.Remove(s.sockets)
	return s.lock.Close()
}

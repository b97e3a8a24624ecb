package freezer

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/sockowner"
	"golang.org/x/sys/unix"
)

func (g *guard) socketPath() string { return filepath.Join(g.dir, g.journal.rec.ID+socketSuffix) }

// maxAdopters is the largest number of connections besides the requester's.
const maxAdopters = 16

// listenForAdopters opens the socket to which [Adopt] connects. It is in the directory of the
// journals, which only the guard's user may enter.
func (g *guard) listenForAdopters() error {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("create a socket: %w", err)
	}
	if err = unix.Bind(fd, &unix.SockaddrUnix{Name: g.socketPath()}); err == nil {
		err = unix.Listen(fd, maxAdopters)
	}
	if err != nil {
		_ = unix.Close(fd)
		return fmt.Errorf("listen at %s: %w", g.socketPath(), err)
	}
	file := os.NewFile(uintptr(fd), "listener")
	conn, err := file.SyscallConn()
	if err != nil {
		return err
	}
	go func() { // it lasts as long as the process
		for {
			peer := -1
			_ = conn.Read(func(s uintptr) bool {
				var err error
				peer, _, err = unix.Accept4(int(s), unix.SOCK_CLOEXEC)
				return err != unix.EAGAIN
			})
			if peer >= 0 {
				g.events <- event{msg: message{Op: opConnect}, fd: peer}
			} else {
				time.Sleep(retryPause) // accept has failed, for example for lack of descriptors
			}
		}
	}()
	return nil
}

// adopt accepts a connection from a process other than the requester.
func (g *guard) adopt(fd int) {
	peer, err := sockowner.Peer(fd)
	if err != nil || int(peer.Uid) != os.Geteuid() || len(g.adopters) >= maxAdopters {
		_ = unix.Close(fd)
		return
	}
	p, err := newPackets(fd)
	if err != nil {
		_ = unix.Close(fd)
		return
	}
	g.adopters[p] = true
	go g.listen(p)
}

// Adopt connects to the guard of another program's freeze: see [List]. The caller can query
// the freeze, extend it and end it. The freeze does not end with the caller.
func Adopt(dir, id string) (*Guard, error) {
	if dir == "" {
		dir = Dir()
	}
	found, err := liveRecords(dir)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(found, func(r record) bool { return r.ID == id })
	gone := fmt.Errorf("%w: there is no freeze with the ID %s", ErrThawed, OneLine(id))
	if i < 0 {
		return nil, gone
	}
	pidfd := -1
	if !found[i].unseen {
		if err := procfs.Check(); err != nil {
			return nil, err
		}
		pidfd, err = found[i].Guard.open(0)
		if procfs.Gone(err) {
			return nil, gone
		}
		if err != nil {
			return nil, fmt.Errorf("open guard %d: %w", found[i].Guard.pid, err)
		}
	}
	sock, err := connect(filepath.Join(dir, id+socketSuffix))
	if err != nil {
		_ = unix.Close(pidfd)
		return nil, err
	}
	g := newGuard(dir, id, sock, pidfd)
	g.staysFrozen.Store(true)
	return g, nil
}

// connect opens a connection to the socket of a guard.
func connect(path string) (*packets, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("create a socket: %w", err)
	}
	if err := unix.Connect(fd, &unix.SockaddrUnix{Name: path}); err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("connect to the guard at %s: %w", path, err)
	}
	return newPackets(fd)
}

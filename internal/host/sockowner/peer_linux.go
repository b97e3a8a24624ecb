package sockowner

import (
	"errors"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// ErrNoPeers means that the kernel does not identify the other end of a UNIX socket.
var ErrNoPeers = errors.New("this kernel or sandbox does not say who has connected to a socket (SO_PEERCRED)")

// KnowsPeers reports whether SO_PEERCRED works. Older versions of gVisor describe the asking process
// itself, even for a socket without a peer.
var KnowsPeers = sync.OnceValue(func() bool {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return !procfs.IsGVisor()
	}
	defer unix.Close(fd)
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	return err != nil || int(peer.Pid) != os.Getpid()
})

// Peer returns the process and the user at the other end of a UNIX socket (SO_PEERCRED in unix(7)).
func Peer(fd int) (*unix.Ucred, error) {
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err == nil && int(peer.Pid) == os.Getpid() && !KnowsPeers() {
		return nil, ErrNoPeers
	}
	return peer, err
}

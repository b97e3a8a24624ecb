package docker

import (
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// IsOurs reports whether our own user is at the other end of a UNIX socket. Every user can reach an
// abstract socket, or take its name.
func IsOurs(c net.Conn) bool {
	peer := credentials(c)
	return peer != nil && int(peer.Uid) == os.Geteuid()
}

// PeerOf returns the process that has connected to a UNIX socket, or 0 if we cannot see it.
func PeerOf(c net.Conn) (pid int) {
	if peer := credentials(c); peer != nil {
		return int(peer.Pid)
	}
	return 0
}

func credentials(c net.Conn) (peer *unix.Ucred) {
	raw, err := c.(*net.UnixConn).SyscallConn()
	if err == nil {
		_ = raw.Control(func(fd uintptr) { peer, err = sockowner.Peer(int(fd)) })
	}
	if err != nil {
		return nil
	}
	return peer
}

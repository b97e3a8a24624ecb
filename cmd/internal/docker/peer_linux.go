package docker

import (
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// IsOurs reports whether our own user is at the other end of a UNIX socket. Every user can reach an
// abstract socket, or take its name.
func IsOurs(c net.Conn) (ours bool) {
	raw, err := c.(*net.UnixConn).SyscallConn()
	if err == nil {
		_ = raw.Control(func(fd uintptr) {
			peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
			ours = err == nil && int(peer.Uid) == os.Geteuid()
		})
	}
	return ours
}

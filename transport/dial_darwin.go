package transport

import (
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Silence returns 0, because macOS does not report when the last packet arrived. So a caller
// notices a silent host only when the kernel ends the connection: see [SetSilence].
func Silence(c net.Conn) time.Duration { return ownSilence(c) }

func setUserTimeout(rc syscall.RawConn, limit time.Duration) error {
	var err error
	if cerr := rc.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_RXT_CONNDROPTIME, max(int(limit.Seconds()), 1))
	}); cerr != nil {
		return cerr
	}
	return err
}

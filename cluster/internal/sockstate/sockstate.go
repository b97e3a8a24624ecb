// Package sockstate asks the kernel about the socket below a connection.
package sockstate

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/transport"
)

// Poll asks poll(2) about the socket below a connection, without waiting. known is false if there is none.
func Poll(conn net.Conn, events int16) (ready, known bool) {
	sc, ok := transport.Find[syscall.Conn](conn)
	if !ok {
		return false, false
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return false, false
	}
	raw.Control(func(fd uintptr) {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: events}}, 0)
		ready, known = err == nil && n > 0, err == nil
	})
	return ready, known
}

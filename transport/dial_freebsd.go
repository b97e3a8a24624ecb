package transport

import (
	"net"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Silence returns the time since the kernel last received a packet from the other host. It is 0
// for connections that are not TCP.
func Silence(c net.Conn) time.Duration {
	tcp, ok := Find[*net.TCPConn](c)
	if !ok {
		return ownSilence(c)
	}
	rc, err := tcp.SyscallConn()
	if err != nil {
		return 0
	}
	// This is the start of struct tcp_info (netinet/tcp.h), up to tcpi_last_data_recv. Despite
	// its name, that field counts from the last packet of any kind.
	var info struct {
		_            [13]uint32
		microseconds uint32
	}
	size := uint32(unsafe.Sizeof(info))
	var errno syscall.Errno
	if err := rc.Control(func(fd uintptr) {
		_, _, errno = unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.IPPROTO_TCP, unix.TCP_INFO,
			uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
	}); err != nil || errno != 0 {
		return 0 // the connection is closed, and the next read reports it
	}
	return time.Duration(info.microseconds) * time.Microsecond
}

// maxUnackTime is the option TCP_MAXUNACKTIME of netinet/tcp.h, in seconds.
const maxUnackTime = 68

func setUserTimeout(rc syscall.RawConn, limit time.Duration) error {
	return rc.Control(func(fd uintptr) {
		// Older kernels refuse the option. They end the connection later, at their own limit
		// of retransmissions.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, maxUnackTime, max(int(limit.Seconds()), 1))
	})
}

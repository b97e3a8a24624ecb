package transport

import (
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// Silence returns the time since the kernel last received a packet from the other host: data,
// or the acknowledgement of data or of a keepalive probe. It is 0 for connections that are not
// TCP.
func Silence(c net.Conn) time.Duration {
	tcp, ok := Find[*net.TCPConn](c)
	if !ok {
		return ownSilence(c)
	}
	rc, err := tcp.SyscallConn()
	if err != nil {
		return 0
	}
	var info *unix.TCPInfo
	if cerr := rc.Control(func(fd uintptr) {
		info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	}); cerr != nil || err != nil {
		return 0 // the connection is closed, and the next read reports it
	}
	return time.Duration(min(info.Last_ack_recv, info.Last_data_recv)) * time.Millisecond
}

// PeerCredentials returns the process and the user that have connected to a UNIX socket, as the
// kernel reports them (SO_PEERCRED in unix(7)).
func PeerCredentials(c *net.UnixConn) (cred *unix.Ucred, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, err
	}
	if cerr := raw.Control(func(fd uintptr) {
		cred, err = sockowner.Peer(int(fd))
	}); cerr != nil {
		return nil, cerr
	}
	return cred, err
}

func setUserTimeout(rc syscall.RawConn, limit time.Duration) error {
	var err error
	if cerr := rc.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(limit.Milliseconds()))
	}); cerr != nil {
		return cerr
	}
	return err
}

package client

import (
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/transport"
)

// tiedConn is a connection that only the end of this process closes in order. A server takes such a
// close as evidence that the holder has ended, so Close resets the connection instead.
//
// An exec is not the end, so the socket is inheritable while it has a hold. Children that start
// meanwhile get a copy too. They keep the holds of a killed parent, but answer no probe for its waiters.
type tiedConn struct {
	net.Conn

	mu    sync.Mutex
	holds int
}

func (c *tiedConn) NetConn() net.Conn { return c.Conn }

func (c *tiedConn) Close() error {
	c.control(func(fd uintptr) {
		_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // if it fails, the connection has ended
		resetNow(fd)
	})
	return c.Conn.Close()
}

// control calls f with the socket, unless that is closed.
func (c *tiedConn) control(f func(fd uintptr)) {
	tcp, ok := transport.Find[*net.TCPConn](c.Conn)
	if !ok {
		return
	}
	raw, err := tcp.SyscallConn()
	if err == nil {
		_ = raw.Control(f)
	}
}

func (c *tiedConn) addHolds(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holds += n
	flags := unix.FD_CLOEXEC
	if c.holds > 0 {
		flags = 0
	}
	c.control(func(fd uintptr) { _, _ = unix.FcntlInt(fd, unix.F_SETFD, flags) }) // cannot fail for an open descriptor
}

// setHolding says whether the connection has a hold, which must outlast an exec.
func (c *conn) setHolding(holding bool) {
	tied, ok := transport.Find[*tiedConn](c.nc)
	if !ok || c.holding == holding {
		return
	}
	c.holding = holding
	if holding {
		tied.addHolds(1)
	} else {
		tied.addHolds(-1)
	}
}

// tieOf returns the promise that requests can make for a connection or one of its streams.
func tieOf(nc net.Conn) transport.Tie {
	if _, ok := transport.Find[*tiedConn](nc); !ok {
		return transport.Tie{}
	}
	return transport.TieOf(nc.LocalAddr(), nc.RemoteAddr())
}

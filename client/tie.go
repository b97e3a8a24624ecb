package client

import (
	"net"

	"github.com/lockerd/lockerd/transport"
)

// tiedConn is a connection that only the end of this process closes in order. A server takes such a
// close as evidence that the holder has ended, so Close resets the connection instead.
type tiedConn struct{ net.Conn }

func (c tiedConn) NetConn() net.Conn { return c.Conn }

func (c tiedConn) Close() error {
	if tcp, ok := transport.Find[*net.TCPConn](c.Conn); ok {
		_ = tcp.SetLinger(0) // if it fails, the connection has ended
	}
	return c.Conn.Close()
}

// tieOf returns the promise that requests can make for a connection or one of its streams.
func tieOf(nc net.Conn) transport.Tie {
	if _, ok := transport.Find[tiedConn](nc); !ok {
		return transport.Tie{}
	}
	return transport.TieOf(nc.LocalAddr(), nc.RemoteAddr())
}

package raftnet

import (
	"context"
	"net"
)

// CloseWith returns a connection that is also closed when ctx ends.
func CloseWith(ctx context.Context, conn net.Conn) net.Conn {
	return &endingConn{Conn: conn, stop: context.AfterFunc(ctx, func() { _ = conn.Close() })}
}

type endingConn struct {
	net.Conn
	stop func() bool
}

// Close implements net.Conn.
func (c *endingConn) Close() error {
	c.stop()
	return c.Conn.Close()
}

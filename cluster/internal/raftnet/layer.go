package raftnet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// layer implements raft.StreamLayer. Its listener gets only Raft's connections from a
// [transport.Mux]. Close ends its dials and stops its listener. The connections that it
// accepted stay open until the Mux closes, because raft's NetworkTransport does not close
// them.
//
// A connection begins with one byte for the Mux, followed by the id of the server that the dialer wants
// to reach. Any other server closes the connection.
type layer struct {
	net.Listener
	dial      func(context.Context, string) (net.Conn, error)
	first     byte
	own       raft.ServerID
	advertise net.Addr
	ctx       context.Context // ends with Close
	cancel    context.CancelFunc
	spares    spares
}

var _ raft.StreamLayer = (*layer)(nil)

// newLayer returns a layer for the server with the id own. It accepts connections from ln, and opens
// connections with dial. Each connection that it opens begins with the byte first. Other nodes reach
// the layer at advertise, or at the address of ln if advertise is nil.
func newLayer(ln net.Listener, dial func(context.Context, string) (net.Conn, error), first byte, own raft.ServerID, advertise net.Addr) *layer {
	l := &layer{Listener: ln, dial: dial, first: first, own: own, advertise: advertise}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// Addr returns the address at which other nodes reach this server.
func (l *layer) Addr() net.Addr {
	if l.advertise != nil {
		return l.advertise
	}
	return l.Listener.Addr()
}

// maxTarget is the longest server id that a connection can name, in bytes.
const maxTarget = 255

var errOtherServer = errors.New("the connection is for another server, which had this address before")

// joinTarget returns the address for [layer.Dial], which contains the server's id. Raft's
// transport passes only an address to Dial, so there is no other way to pass the id.
func joinTarget(id raft.ServerID, addr raft.ServerAddress) raft.ServerAddress {
	return raft.ServerAddress(id) + "@" + addr
}

// Dial connects to the Raft port of another node, at an address from [joinTarget].
func (l *layer) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if c := l.spares.take(target); c != nil {
		return c, nil
	}
	return l.open(target, timeout)
}

// open makes a new connection for Dial.
func (l *layer) open(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id, address, ok := strings.Cut(string(target), "@")
	if !ok || len(id) > maxTarget {
		return nil, fmt.Errorf("dial %s: the address has no server id, or one that is too long", target)
	}
	ctx, cancel := l.ctx, context.CancelFunc(func() {})
	if timeout > 0 {
		ctx, cancel = context.WithTimeout(ctx, timeout)
	}
	defer cancel()
	c, err := l.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	if err := sendFirst(ctx, c, append([]byte{l.first, byte(len(id))}, id...)); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// Accept implements net.Listener.
func (l *layer) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &targetedConn{Conn: c, own: l.own}, nil
}

// targetedConn is a connection that has to begin with the id of this server. The first Read
// checks the id. Accept does not check it, so that other connections need not wait until the
// id has arrived.
type targetedConn struct {
	net.Conn
	own     raft.ServerID
	checked bool
	err     error
}

// Read implements net.Conn. Raft's transport reads in one goroutine.
func (c *targetedConn) Read(b []byte) (int, error) {
	if !c.checked {
		c.checked = true
		c.err = c.readTarget()
	}
	if c.err != nil {
		return 0, c.err
	}
	return c.Conn.Read(b)
}

// readTarget reads the id of the server that the connection is for. It returns an error if that
// is not this server.
func (c *targetedConn) readTarget() error {
	if err := c.SetReadDeadline(time.Now().Add(targetTimeout)); err != nil {
		return err
	}
	var size [1]byte
	if _, err := io.ReadFull(c.Conn, size[:]); err != nil {
		return err
	}
	id := make([]byte, size[0])
	if _, err := io.ReadFull(c.Conn, id); err != nil {
		return err
	}
	if raft.ServerID(id) != c.own {
		return errOtherServer
	}
	return c.SetReadDeadline(time.Time{})
}

// sendFirst sends the first bytes of a connection, which say for which server it is.
func sendFirst(ctx context.Context, c net.Conn, first []byte) error {
	if t, ok := ctx.Deadline(); ok {
		if err := c.SetWriteDeadline(t); err != nil {
			return err
		}
	}
	if _, err := c.Write(first); err != nil {
		return err
	}
	return c.SetWriteDeadline(time.Time{})
}

// Close is called by raft's NetworkTransport.
func (l *layer) Close() error {
	l.cancel()
	return l.Listener.Close()
}

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/lockerd/lockerd/internal/keys"
	"github.com/lockerd/lockerd/transport"
)

// Timeouts of one client.
const (
	dialTime  = 5 * time.Second
	replyTime = 60 * time.Second // default of conn.replyTimeout
)

// conn is the connection of one client. It does less work than package client, so that the
// measurement shows mostly the server.
type conn struct {
	net.Conn
	in           *transport.ReplyReader
	out          []byte
	proto        int
	replyTimeout time.Duration // the timeout for an answer
	single       bool          // the server closes the connection after the first answer
	protoSent    bool          // put has been called; only the first request carries the protocol version
}

// dialer connects one client to one server.
type dialer struct {
	net.Dialer
	proto        int
	to           port
	replyTimeout time.Duration // see conn
}

// perSource is how many clients share a source address. Each client needs a source port, so
// perSource must be less than the size of ip_local_port_range (ip(7)).
const perSource = 20_000

// dialerFor returns the dialer for client number i. On IPv4 loopback, each group of perSource
// clients has its own source address.
func dialerFor(i, proto int, to port) dialer {
	d := dialer{net.Dialer{Timeout: dialTime, KeepAlive: -1}, proto, to, replyTime}
	if host, _, err := net.SplitHostPort(to.addr); err == nil && i >= perSource {
		if ip := net.ParseIP(host); ip != nil && ip.IsLoopback() && ip.To4() != nil {
			d.LocalAddr = &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(i/perSource))}
		}
	}
	return d
}

func (d dialer) connect(ctx context.Context) (*conn, error) {
	c, err := d.DialContext(ctx, "tcp", d.to.addr)
	if err != nil {
		return nil, err
	}
	if d.to.creds != nil {
		ctx, cancel := context.WithTimeout(ctx, d.replyTimeout)
		defer cancel()
		if c, err = d.to.creds.Connect(ctx, c, keys.Agent); err != nil {
			return nil, fmt.Errorf("TLS with %s: %w", d.to.addr, err)
		}
	}
	return &conn{Conn: c, in: transport.NewReplyReader(c), proto: d.proto, replyTimeout: d.replyTimeout}, nil
}

// once sends one request on a connection of its own, as IPC::Locker does.
func (d dialer) once(ctx context.Context, q *transport.Request) error {
	c, err := d.connect(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	c.single = true
	return c.ask(q)
}

// put buffers a request until the next call of send.
func (c *conn) put(q *transport.Request) {
	q.Proto = c.proto
	if c.protoSent {
		c.out = q.AppendAgain(c.out)
	} else {
		c.out = q.Append(c.out, c.single)
	}
	c.protoSent = true
}

// send writes the buffered requests, and sets the read deadline for the answers.
func (c *conn) send() error {
	_, err := c.Write(c.out)
	c.out = c.out[:0]
	if err != nil {
		return err
	}
	return c.SetReadDeadline(time.Now().Add(c.replyTimeout))
}

// answer reads the answer to a request, and checks that the request was successful.
func (c *conn) answer(q *transport.Request) error {
	for {
		r, err := c.in.Next()
		switch {
		case err != nil:
			return err
		case r.Kind == transport.ReplyMoved:
			return errors.New("the server is stopping")
		case r.Kind != transport.ReplyStatus:
		case r.Status.Fault != nil:
			return r.Status.Fault
		case q.Verb == transport.VerbLock && !r.Status.Locked:
			return fmt.Errorf("LOCK was answered without a lock; it is held by %q", r.Status.Owner)
		case q.Verb == transport.VerbUnlock && r.Status.Locked:
			return errors.New("UNLOCK was answered with the lock still held")
		default:
			return nil
		}
	}
}

// ask sends a request and reads its answer.
func (c *conn) ask(q *transport.Request) error {
	c.put(q)
	if err := c.send(); err != nil {
		return err
	}
	return c.answer(q)
}

// owner contains the LOCK and UNLOCK requests that one client sends for one lock.
type owner struct {
	lock, unlock transport.Request
}

func newOwner(user, lock string) *owner {
	q := transport.Request{User: user, Locks: []string{lock}, Block: true}
	o := &owner{lock: q, unlock: q}
	o.lock.Verb, o.unlock.Verb = transport.VerbLock, transport.VerbUnlock
	return o
}

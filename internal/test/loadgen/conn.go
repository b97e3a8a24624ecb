package loadgen

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/transport"
)

// Timeouts of one client.
const (
	dialTime  = 5 * time.Second
	ReplyTime = 60 * time.Second // default of Dialer.ReplyTimeout
)

// Conn is the connection of one client. It does less work than package client, so that the
// measurement shows mostly the server.
type Conn struct {
	net.Conn
	in           *transport.ReplyReader
	out          []byte
	proto        int
	replyTimeout time.Duration // the timeout for an answer
	single       bool          // the server closes the connection after the first answer
	protoSent    bool          // put has been called; only the first request carries the protocol version
}

// Port is the client port of a server.
type Port struct {
	Addr  string
	Creds *keys.Credentials // the clients' credentials; nil means no TLS
}

// Dialer connects one client to one server.
type Dialer struct {
	net.Dialer
	proto        int
	to           Port
	ReplyTimeout time.Duration // the timeout for an answer
}

// perSource is how many clients share a source address. Each client needs a source port, so
// perSource must be less than the size of ip_local_port_range (ip(7)).
const perSource = 20_000

// DialerFor returns the dialer for client number i. On IPv4 loopback, each group of perSource
// clients has its own source address.
func DialerFor(i, proto int, to Port) Dialer {
	d := Dialer{net.Dialer{Timeout: dialTime, KeepAlive: -1}, proto, to, ReplyTime}
	if host, _, err := net.SplitHostPort(to.Addr); err == nil && i >= perSource {
		if ip := net.ParseIP(host); ip != nil && ip.IsLoopback() && ip.To4() != nil {
			d.LocalAddr = &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(i/perSource))}
		}
	}
	return d
}

// Connect opens the connection, with TLS if the port has credentials.
func (d Dialer) Connect(ctx context.Context) (*Conn, error) {
	c, err := d.DialContext(ctx, "tcp", d.to.Addr)
	if err != nil {
		return nil, err
	}
	if d.to.Creds != nil {
		ctx, cancel := context.WithTimeout(ctx, d.ReplyTimeout)
		defer cancel()
		if c, err = d.to.Creds.Connect(ctx, c, keys.Agent); err != nil {
			return nil, fmt.Errorf("TLS with %s: %w", d.to.Addr, err)
		}
	}
	return &Conn{Conn: c, in: transport.NewReplyReader(c), proto: d.proto, replyTimeout: d.ReplyTimeout}, nil
}

// Once sends one request on a connection of its own, as IPC::Locker does.
func (d Dialer) Once(ctx context.Context, q *transport.Request) error {
	c, err := d.Connect(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	c.single = true
	return c.Ask(q)
}

// put buffers a request until the next call of send.
func (c *Conn) put(q *transport.Request) {
	q.Proto = c.proto
	if c.protoSent {
		c.out = q.AppendAgain(c.out)
	} else {
		c.out = q.Append(c.out, c.single)
	}
	c.protoSent = true
}

// send writes the buffered requests, and sets the read deadline for the answers.
func (c *Conn) send() error {
	_, err := c.Write(c.out)
	c.out = c.out[:0]
	if err != nil {
		return err
	}
	return c.SetReadDeadline(time.Now().Add(c.replyTimeout))
}

// Answer reads the answer to a request, and checks that the request was successful.
func (c *Conn) Answer(q *transport.Request) error {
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

// Ask sends a request and reads its answer.
func (c *Conn) Ask(q *transport.Request) error {
	c.put(q)
	if err := c.send(); err != nil {
		return err
	}
	return c.Answer(q)
}

// Queue sends a LOCK, and returns when the server has answered that the client must wait.
func (c *Conn) Queue(q *transport.Request) error {
	c.put(q)
	if err := c.send(); err != nil {
		return err
	}
	for {
		r, err := c.in.Next()
		switch {
		case err != nil:
			return fmt.Errorf("queue: %w", err)
		case r.Kind == transport.ReplyWaiting:
			return nil
		case r.Kind == transport.ReplyStatus:
			return fmt.Errorf("the lock is held, but the LOCK did not have to wait: %+v", r.Status)
		}
	}
}

// interrupt makes all calls fail, including those that are waiting.
func (c *Conn) interrupt() { _ = c.Close() }

// Line is a Locker that speaks the line protocol on one connection. To save work, its calls ignore
// their context. Instead, a measurement that is cancelled closes the connection.
type Line struct {
	*Conn
	*Owner
}

// Lock implements Locker.
func (l Line) Lock(context.Context) error { return l.Ask(&l.Take) }

// Unlock implements Locker.
func (l Line) Unlock(context.Context) error { return l.Ask(&l.Release) }

// Owner contains the LOCK and UNLOCK requests that one client sends for one lock.
type Owner struct {
	Take, Release transport.Request
}

// NewOwner returns requests that wait if the lock is busy.
func NewOwner(user, lock string) *Owner {
	q := transport.Request{User: user, Locks: []string{lock}, Block: true}
	o := &Owner{Take: q, Release: q}
	o.Take.Verb, o.Release.Verb = transport.VerbLock, transport.VerbUnlock
	return o
}

// parallelDials is how many connections are made at a time.
const parallelDials = 256

// ConnectAll connects n clients, spread over the servers. The connections are closed when ctx ends,
// even if ConnectAll has returned an error.
func ConnectAll(ctx context.Context, n, proto int, ports []Port) ([]*Conn, error) {
	conns := make([]*Conn, n)
	err := Each(ctx, n, parallelDials, func(ctx context.Context, i int) (err error) {
		conns[i], err = DialerFor(i, proto, ports[i%len(ports)]).Connect(ctx)
		return err
	})
	context.AfterFunc(ctx, func() {
		for _, c := range conns {
			if c != nil {
				_ = c.Close()
			}
		}
	})
	return conns, err
}

package locker

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/host/quiet"
	"github.com/lockerd/lockerd/transport"
)

const (
	// AnswerTime is how long a server may take to answer a request that does not have to wait
	// for another client. After that, the client asks another server.
	AnswerTime = 10 * time.Second
	// writeTime is how long the kernel may take to accept a request.
	writeTime = 5 * time.Second
)

// serverProbe is the idle time after which the kernel sends a TCP keepalive probe to the server.
// The probes are needed because neither side sends anything while the client waits in a queue. The
// client moves to another server when the host has been silent for [transport.ServerSilence].
// Probing after a third of that time allows for some lost packets.
const serverProbe = transport.ServerSilence / 3

// conn is a connection to one server. The goroutine that waits for a reply reads it.
type conn struct {
	nc      net.Conn
	at      endpoint
	proto   int // protocol version, 1 or 2; 0 until the server's first reply shows it
	in      reader
	replies *transport.ReplyReader // reads from in
	err     error                  // why nothing more can be read
	// unansweredRenewals counts the RENEW requests that hold.watchConn has sent, and that the
	// server has not answered yet. A later request on this connection skips their answers.
	unansweredRenewals int
	release            func()      // called by close; may be nil
	idle               *time.Timer // closes the connection; see Locker.keepIdle
	out                []byte      // buffer for encoding requests
	overdue            overdue
	justAnswered       bool   // features has just arrived, and nothing has been sent since
	features           string // the latest answer to FEATURES
}

// dial opens an unshared connection. To take, renew or release a hold, use connect instead: it lets
// Lockers share a connection when there are many of them (see share.go).
func dial(ctx context.Context, at endpoint, o *Options) (*conn, error) {
	nc, err := dialNet(ctx, at, o)
	if errors.Is(err, ErrClosed) {
		return nil, err
	}
	if err != nil {
		return nil, &againError{err}
	}
	c := newConn(nc, at)
	if o.Dial != nil && !isSocket(nc) {
		c.in.source = startPump(nc)
	}
	return c, nil
}

func isSocket(nc net.Conn) bool {
	switch nc.(type) {
	case *net.TCPConn, *net.UnixConn:
		return true
	}
	return false
}

func newConn(nc net.Conn, at endpoint) *conn {
	c := &conn{nc: nc, at: at, in: reader{source: nc}}
	c.in.wakeFunc = c.in.wake
	c.replies = transport.NewReplyReader(&c.in)
	return c
}

func dialNet(ctx context.Context, at endpoint, o *Options) (net.Conn, error) {
	if o.Dial != nil {
		return o.Dial(ctx)
	}
	d := transport.Dialer{Timeout: o.ConnectTimeout, TLS: o.tlsFor(at)}
	if o.Failover > 0 && o.TLS == nil {
		d.Timeout = min(d.Timeout, failoverConnect)
	}
	if o.Simulated != nil {
		ctx, cancel := context.WithTimeout(ctx, d.Timeout)
		defer cancel()
		return o.Simulated.Dial(ctx, at.Name)
	}
	if at.Network() == "unix" {
		d := net.Dialer{Timeout: o.ConnectTimeout}
		nc, err := d.DialContext(ctx, "unix", at.Name)
		return quiet.Conn(nc), err
	}
	nc, err := d.Dial(ctx, cmp.Or(at.Addr, at.Name))
	if err != nil {
		return nil, err
	}
	// The kernel ends the connection only after ClientSilence, long after we have moved to another
	// server. The connection must outlast a short network failure, because closing it would give up
	// our place in the queue: see attempt.silent.
	if err := transport.SetSilence(nc, serverProbe, transport.ClientSilence); err != nil {
		nc.Close()
		return nil, err
	}
	if o.creds != nil {
		return o.secure(ctx, nc, at)
	}
	return nc, nil
}

// tlsFor returns Options.TLS for one server. The certificate is for its name, not for its address.
func (o *Options) tlsFor(at endpoint) *tls.Config {
	if o.TLS == nil || o.TLS.ServerName != "" {
		return o.TLS
	}
	named := o.TLS.Clone()
	named.ServerName, _, _ = net.SplitHostPort(at.Name)
	return named
}

// read returns the next reply, or errWoken. Any other error is final.
func (c *conn) read() (transport.Reply, error) {
	if c.err != nil {
		return transport.Reply{}, c.err
	}
	reply, err := c.replies.Next()
	switch {
	case string(c.in.start[:]) == httpStart:
		c.err = errHTTPPort
	case err == nil, err == errWoken:
		return reply, err
	case err == io.EOF && c.in.size == 0:
		c.err = errClosedWithoutReply
	case err == io.EOF:
		c.err = errServerClosed
	default:
		c.err = err
	}
	return transport.Reply{}, c.err
}

// close ends the connection. It must not be called twice.
func (c *conn) close() {
	c.nc.Close()
	if p, ok := c.in.source.(*pump); ok {
		p.stop()
	}
	if c.release != nil {
		c.release()
	}
}

func (c *conn) send(b []byte) error {
	c.justAnswered = false
	_ = c.nc.SetWriteDeadline(time.Now().Add(writeTime))
	if _, err := c.nc.Write(b); err != nil {
		return again("lock server %v: %w", c.at, err)
	}
	return nil
}

// request writes a request in the protocol version of the connection.
func (c *conn) request(q *transport.Request) error {
	if c.proto == 2 {
		c.out = q.AppendAgain(c.out[:0])
	} else {
		c.out = q.Append(c.out[:0], false)
	}
	if isRepeatable(q) {
		c.overdue.expect(c.at.Patience())
	}
	return c.send(c.out)
}

// isRepeatable reports whether a request may go to a second server while the first may still execute it.
func isRepeatable(q *transport.Request) bool {
	switch q.Verb {
	case transport.VerbLock:
		return q.Turn > 0
	case transport.VerbBreak:
		return q.Fence > 0
	}
	return true
}

// exchange writes a request, and calls status to wait for the status block that answers it.
func (c *conn) exchange(ctx context.Context, q *transport.Request, onOther func(transport.Reply)) (transport.Status, error) {
	if err := c.request(q); err != nil {
		return transport.Status{}, err
	}
	return c.status(ctx, onOther)
}

// next waits for the next reply. If the deadline passes first, the error wraps
// errSilent. If the client should leave the server, it wraps errOvertaken.
func (c *conn) next(ctx context.Context, deadline time.Time) (transport.Reply, error) {
	for ctx.Err() == nil {
		c.in.ctx, c.in.until, c.in.checked = ctx, deadline, c.overdue.checked
		if due := c.overdue.due; !due.IsZero() && (deadline.IsZero() || due.Before(deadline)) {
			c.in.until = due
		}
		r, err := c.read()
		switch {
		case err == nil:
			c.noteReply(r.Kind)
			return r, nil
		case err != errWoken:
			return transport.Reply{}, again("lock server %v: %w", c.at, err)
		case ctx.Err() != nil:
		case hasPassed(deadline):
			return transport.Reply{}, again("lock server %v: %w", c.at, errSilent)
		case hasPassed(c.overdue.due):
			c.overdue.startCheck(c.at)
		case c.overdue.isChecked():
			err := c.overdue.finishCheck(c.at)
			if err != nil {
				return transport.Reply{}, err
			}
		}
	}
	return transport.Reply{}, context.Cause(ctx)
}

func (c *conn) noteReply(kind transport.ReplyKind) {
	if c.proto == 0 {
		c.proto = 1
		if kind == transport.ReplyProto { // a version 2 server always sends this reply first
			c.proto = 2
		}
	}
	if kind == transport.ReplyStatus || kind == transport.ReplyVersion {
		c.overdue.stop()
	}
}

// hasPassed reports whether there is a deadline, and it has passed.
func hasPassed(deadline time.Time) bool { return !deadline.IsZero() && time.Until(deadline) <= 0 }

var (
	errSilent             = errors.New("no answer in time")
	errHTTPPort           = errors.New("this is an HTTP port; name the port for locks, by default " + defaultPort)
	errServerClosed       = errors.New("the server closed the connection")
	errClosedWithoutReply = fmt.Errorf("%w and sent nothing", errServerClosed)
)

// handshake finds out the protocol version before the first real request. It sends VERSION,
// which every server answers.
func (c *conn) handshake(ctx context.Context) error { return c.handshakeWith(ctx, false) }

// handshakeWith can ask for the features in the same round trip.
func (c *conn) handshakeWith(ctx context.Context, features bool) error {
	if c.proto != 0 {
		return nil
	}
	_, err := c.askVersion(ctx, features)
	return err
}

// requireProto2 returns ErrUnsupported for a server of IPC::Locker. The error ends with lack, which
// says what such a server cannot do.
func (c *conn) requireProto2(ctx context.Context, lack string) error {
	if err := c.handshake(ctx); err != nil {
		return err
	}
	if c.proto != 2 {
		return fmt.Errorf("%w: %v is a server of IPC::Locker, which %s", ErrUnsupported, c.at, lack)
	}
	return nil
}

// requireNode returns ErrUnsupported for a server that would skip settings or verbs of this client.
func (c *conn) requireNode(ctx context.Context) error {
	has, err := c.askFeatures(ctx)
	if err == nil && !slices.Contains(strings.Fields(has), transport.NewestFeature) {
		return fmt.Errorf("%w: the server at %v is one of IPC::Locker, or too old: upgrade it", ErrUnsupported, c.at)
	}
	return err
}

// askFeatures saves the round trip if the last exchange, such as the greeting, has had the same question.
func (c *conn) askFeatures(ctx context.Context) (string, error) {
	if c.justAnswered {
		return c.features, nil
	}
	return c.askVersion(ctx, true)
}

// askVersion sends VERSION, which every server answers. IPC::Locker does not answer FEATURES, so that
// question goes first, and the version marks the end of the exchange.
func (c *conn) askVersion(ctx context.Context, withFeatures bool) (features string, err error) {
	question := "proto 2\nVERSION\n\n"
	if withFeatures {
		question = "proto 2\nFEATURES\nVERSION\n\n"
	}
	err = c.send([]byte(question))
	if err != nil {
		return "", err
	}
	c.overdue.expect(c.at.Patience())
	deadline := time.Now().Add(AnswerTime)
	for {
		r, err := c.next(ctx, deadline)
		switch {
		case err != nil:
			return "", err
		case r.Kind == transport.ReplyFeatures:
			features, c.features = r.Text, r.Text
		case r.Kind == transport.ReplyVersion:
			c.justAnswered = features != ""
			return features, nil
		case r.Kind == transport.ReplyStatus && r.Status.Fault != nil: // the server is full or stopping
			return "", fromFault(r.Status.Fault)
		}
	}
}

// status waits for the status block that answers the last request. It passes all other replies
// to onOther, unless onOther is nil.
func (c *conn) status(ctx context.Context, onOther func(transport.Reply)) (transport.Status, error) {
	deadline := time.Now().Add(AnswerTime)
	for {
		r, err := c.next(ctx, deadline)
		switch {
		case err != nil:
			return transport.Status{}, err
		case r.Kind == transport.ReplyStatus && c.unansweredRenewals > 0:
			c.unansweredRenewals--
			c.overdue.expect(c.at.Patience())
		case r.Kind == transport.ReplyStatus:
			return r.Status, nil
		case onOther != nil:
			onOther(r)
		}
	}
}

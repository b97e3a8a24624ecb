package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"

	"github.com/lockerd/lockerd/transport"
)

// ErrElsewhere is returned by Anchor and CheckAnchor when the server cannot watch the process that
// owns the lock. Usually the server runs on another host.
var ErrElsewhere = errors.New("the lock server runs on another host")

// Anchor returns an anchor: a connection to the node that keeps the lock held while it is open.
// Child processes can inherit it. With Options.Autounlock, the lock then lasts until the owning
// process has ended and every copy of the connection's descriptor is closed. There is nothing to
// read or write on the connection.
//
// Anchor works only with a node on the same host, and otherwise returns [ErrElsewhere]. Over TCP
// with Options.TLS, it returns [ErrUnsupported]. If the node's process ends, the anchor ends too.
// The lock then depends on the owning process alone again.
func (l *Locker) Anchor(ctx context.Context) (*os.File, error) {
	h := l.current.Load()
	if h == nil {
		return nil, ErrLost
	}
	if h.proto == 1 {
		return nil, fmt.Errorf("%w: %v is a server of IPC::Locker, which has no anchors", ErrUnsupported, h.at)
	}
	c, err := dial(ctx, h.at, &l.opts)
	if err != nil {
		return nil, err
	}
	defer c.close()
	if err := l.askAnchor(ctx, c, h.Fence); err != nil {
		return nil, err
	}
	return c.file()
}

// CheckAnchor tests whether the hold with this fence can have an anchor (see [Locker.Anchor]). It
// opens an anchor and closes it at once. It returns [ErrElsewhere] if the server cannot watch the
// owning process. The hold need not belong to this Locker: see [Locker.HeldFences].
func (l *Locker) CheckAnchor(ctx context.Context, fence uint64) error {
	return l.tryServers(ctx, l.retries(), dial, func(c *conn) error {
		defer c.close()
		return l.askAnchor(ctx, c, fence)
	})
}

// askAnchor makes the connection an anchor of the hold with this fence.
func (l *Locker) askAnchor(ctx context.Context, c *conn, fence uint64) error {
	q := l.newRequest(transport.VerbAnchor)
	q.Fence, q.Start, q.Boot = fence, l.start, l.boot
	if err := c.request(&q); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, answerTime, errSilent)
	defer cancel()
	for {
		r, err := c.next(ctx, nil)
		switch {
		case err != nil:
			return err
		case r.Kind == transport.ReplyAnchored && r.Fence == fence:
			return nil
		case r.Kind == transport.ReplyStatus && r.Status.Fault != nil && r.Status.Fault.Word == transport.WordElsewhere:
			return fmt.Errorf("%w: %v", ErrElsewhere, c.at)
		case r.Kind == transport.ReplyStatus && r.Status.Fault != nil:
			return fromFault(r.Status.Fault)
		}
	}
}

// file returns a duplicate of the socket's descriptor. Anchor closes c afterwards, and the
// duplicate stays usable only if closing c sends nothing to the server. A standard tls.Conn
// (Options.TLS) sends close_notify when it is closed, so file refuses it. A keys.Conn also uses
// TLS, but sends nothing, so file accepts it.
func (c *conn) file() (*os.File, error) {
	f, ok := transport.Find[interface{ File() (*os.File, error) }](c.nc)
	if _, own := c.nc.(*tls.Conn); own || !ok {
		return nil, fmt.Errorf("%w: the connection cannot be inherited, because it uses Options.TLS or is not a socket", ErrUnsupported)
	}
	return f.File()
}

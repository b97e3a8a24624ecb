package locker

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"time"

	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/transport"
)

// ErrElsewhere is returned by Anchor and CheckAnchor when they reach no node that watches the
// process that owns the lock. Usually this host has no node.
var ErrElsewhere = errors.New("the lock server runs on another host")

// Anchor returns an anchor: a connection to the node that keeps the lock held while it is open.
// Child processes can inherit it. With Options.Autounlock, the lock then lasts until the owning
// process has ended and every copy of the connection's descriptor is closed. There is nothing to
// read or write on the connection.
//
// The anchor comes from the cluster's node on this host, even if Options.Hosts names only other
// nodes. Without such a node, Anchor returns [ErrElsewhere]. Over TCP with Options.TLS, it returns
// [ErrUnsupported]. If the node's process ends, the anchor ends too. The lock then depends on the
// owning process alone, until the node is back and Anchor is called again.
func (l *Locker) Anchor(ctx context.Context) (f *os.File, err error) {
	h, err := l.liveHold("has no anchors")
	if err != nil {
		return nil, err
	}
	at := l.sawNoNode.Swap(nil)
	if at != nil && time.Since(*at) < noNodeTime {
		return nil, fmt.Errorf("%w: %v", ErrElsewhere, h.at)
	}
	q := l.anchorRequest(h.Fence, h.process())
	use := func(anchor *conn) (err error) {
		f, err = anchor.file()
		return err
	}
	ask := func(c *conn) error { return l.anchorVia(ctx, c, q, use) }
	if h.at.Name != l.home.name || h.at.Addr == "" {
		err = l.anchorAgain(ctx, q, use)
		if err != nil {
			err = l.tryEachOnce(ctx, dial, ask)
		}
		return f, err
	}
	// The home has granted the hold. While it restarts, its jobs must not keep asking the servers for it.
	c, err := dial(ctx, h.at, &l.opts)
	if err == nil {
		err = ask(c)
	}
	if errors.Is(err, errAgain) {
		err = fmt.Errorf("%w (%v), and %w", ErrNodeDown, err, ErrElsewhere)
	}
	return f, err
}

// noNodeTime is how long a host counts as having no node after lookForNode. A node may start during a longer wait.
const noNodeTime = time.Second

// lookForNode asks a server on another host for the node of this host, before the first request for the lock.
// The first Anchor then needs no second connection to a server, whose TLS handshake would delay all waiters.
//
// If there is no node, and the grant comes within a second, the call opens no second connection. After a longer wait it
// asks again, because a node may have started. It also does so after a failed attempt, because a server that is cut off
// knows no nodes.
func (l *Locker) lookForNode(ctx context.Context, c *conn) error {
	if !l.opts.Anchors || l.home.name != "" || !c.leavesHost() {
		return nil
	}
	hasLooked := l.hasLooked.Swap(true)
	if hasLooked {
		return nil
	}
	err := c.requireProto2(ctx, "has no anchors")
	if errors.Is(err, ErrUnsupported) {
		return nil
	}
	if err != nil {
		return err
	}
	q := l.anchorRequest(math.MaxInt64, process{int32(l.opts.PID), l.start}) // no hold has this fence
	watchers, err := c.askAnchor(ctx, &q)
	switch {
	case err == nil: // the server is this host's node after all, and the connection has become an anchor
		return errOwnRequest // like that error, this is no failure of the server, so Lock asks again at once
	case errors.Is(err, errAgain) || ctx.Err() != nil:
		return err
	case len(watchers) > 0 && l.opts.Dial == nil:
		l.watcher.Store(&watchers[0])
	case errors.Is(err, ErrElsewhere):
		l.sawNoNode.Store(new(time.Now()))
	}
	return nil
}

// leavesHost reports whether the server seems to be on another host.
func (c *conn) leavesHost() bool {
	here, _ := c.nc.LocalAddr().(*net.TCPAddr)
	there, _ := c.nc.RemoteAddr().(*net.TCPAddr)
	return here != nil && there != nil && !there.IP.IsLoopback() && !there.IP.Equal(here.IP)
}

// CheckAnchor tests whether the hold with this fence can have an anchor (see [Locker.Anchor]). It
// opens an anchor and closes it at once. It returns [ErrElsewhere] if no node watches the owning
// process. The hold need not belong to this Locker: see [Locker.HeldFences].
func (l *Locker) CheckAnchor(ctx context.Context, fence uint64) error {
	return l.tryServers(ctx, l.retries(), dial, func(c *conn) error {
		return l.anchorVia(ctx, c, l.anchorRequest(fence, process{int32(l.opts.PID), l.start}), func(*conn) error { return nil })
	})
}

func (l *Locker) anchorRequest(fence uint64, p process) transport.Request {
	q := l.newRequest(transport.VerbAnchor)
	q.Fence, q.PID, q.Start, q.Boot = fence, p.pid, p.start, l.boot
	return q
}

// anchorAgain asks the port that has given the last anchor. That saves a connection to a server, which would
// only name the same port.
func (l *Locker) anchorAgain(ctx context.Context, q transport.Request, use func(*conn) error) error {
	w := l.watcher.Load()
	if w == nil {
		return ErrElsewhere
	}
	err := l.anchorAt(ctx, *w, q, use)
	if err != nil {
		l.watcher.CompareAndSwap(w, nil)
	}
	return err
}

// anchorVia gets an anchor from the node at c, or from the node of this host that it names. It calls
// use with the anchor, and then closes all connections.
func (l *Locker) anchorVia(ctx context.Context, c *conn, q transport.Request, use func(*conn) error) error {
	defer c.close()
	watchers, err := c.askAnchor(ctx, &q)
	if err == nil {
		return use(c)
	}
	if l.opts.Dial != nil {
		return err
	}
	for _, w := range watchers {
		failure := l.anchorAt(ctx, w, q, use)
		if failure == nil {
			l.watcher.Store(&w)
		}
		if failure == nil || ctx.Err() != nil || errors.Is(failure, ErrLost) {
			return failure
		}
		// The failure is not wrapped: errAgain would make the caller ask the other servers in vain.
		err = fmt.Errorf("%w: %v, and %w: %v", ErrElsewhere, c.at, seek.ErrWatcherAway, failure)
	}
	if errors.Is(err, ErrElsewhere) && l.isAway(c.at) {
		return fmt.Errorf("%w, and %w", ErrNodeDown, err)
	}
	return err
}

// anchorAt is anchorVia for one port of this host's node. A node of another cluster may listen there
// by now. Such a node refuses the request because of its Instance, or lacks the feature.
func (l *Locker) anchorAt(ctx context.Context, w transport.Watcher, q transport.Request, use func(*conn) error) error {
	c, err := dial(ctx, endpoint{Name: w.Addr}, &l.opts)
	if err != nil {
		return err
	}
	defer c.close()
	if err := c.requireNode(ctx); err != nil {
		return err
	}
	q.Instance = w.Instance
	if _, err := c.askAnchor(ctx, &q); err != nil {
		return err
	}
	return use(c)
}

// askAnchor makes the connection an anchor. With ErrElsewhere, it returns the ports to ask instead.
func (c *conn) askAnchor(ctx context.Context, q *transport.Request) (watchers []transport.Watcher, _ error) {
	if err := c.request(q); err != nil {
		return nil, err
	}
	deadline := time.Now().Add(AnswerTime)
	for {
		r, err := c.next(ctx, deadline)
		switch {
		case err != nil:
			return nil, err
		case r.Kind == transport.ReplyAnchored && r.Fence == q.Fence:
			return nil, nil
		case r.Kind == transport.ReplyWatcher && len(watchers) < transport.MaxWatchers:
			watchers = append(watchers, r.Watcher)
		case r.Kind == transport.ReplyStatus && r.Status.Fault != nil && r.Status.Fault.Word == transport.WordElsewhere:
			return watchers, fmt.Errorf("%w: %v", ErrElsewhere, c.at)
		case r.Kind == transport.ReplyStatus && r.Status.Fault != nil:
			return nil, fromFault(r.Status.Fault)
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

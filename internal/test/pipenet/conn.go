package pipenet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// link connects the two ends of a connection. One mutex guards both ends, and cond is signalled
// after every change.
type link struct {
	mu    sync.Mutex
	cond  *sync.Cond
	ends  [2]*Conn
	cutAt time.Time   // zero unless one direction is cut, or both
	timer *time.Timer // breaks the connection if it stays cut for too long
}

// Conn is one end of a connection.
//
// Invariant: peer.in.Len() + heldBack.Len() <= Window, and heldBack is empty unless this
// end is cut.
type Conn struct {
	net           *Net
	link          *link
	peer          *Conn
	local, remote Addr

	in       bytes.Buffer // arrived, not read yet
	cut      bool         // the peer gets nothing from this end
	heldBack bytes.Buffer // sent during the cut
	delayed  []func()     // other changes that reach the peer after the cut, in order
	eof      bool         // the peer has closed the connection; Read returns the unread bytes, then io.EOF
	rerr     error        // the error that Read returns
	werr     error        // the error that Write returns
	closed   bool
	rdl      deadline
	wdl      deadline
}

// deadline is a read or write deadline. When it passes, its timer wakes the goroutines that wait on
// link.cond.
type deadline struct {
	at    time.Time
	timer *time.Timer
}

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

// set is called with the link's mutex held.
func (d *deadline) set(t time.Time, k *link) {
	d.stop()
	d.at = t
	if !t.IsZero() && !d.passed() {
		d.timer = time.AfterFunc(time.Until(t), func() {
			k.mu.Lock()
			k.cond.Broadcast()
			k.mu.Unlock()
		})
	}
	k.cond.Broadcast()
}

func (d *deadline) stop() {
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}

func (c *Conn) Read(p []byte) (int, error) {
	k := c.link
	k.mu.Lock()
	defer k.mu.Unlock()
	for {
		switch {
		case c.rerr != nil:
			return 0, c.opError("read", c.rerr)
		case c.rdl.passed():
			return 0, c.opError("read", os.ErrDeadlineExceeded)
		case len(p) == 0:
			return 0, nil
		case c.in.Len() > 0:
			n, _ := c.in.Read(p)
			k.cond.Broadcast()
			return n, nil
		case c.eof:
			return 0, io.EOF
		}
		k.cond.Wait()
	}
}

func (c *Conn) Write(p []byte) (int, error) {
	k := c.link
	k.mu.Lock()
	defer k.mu.Unlock()
	sent := 0
	for {
		switch {
		case c.werr != nil:
			return sent, c.opError("write", c.werr)
		case c.wdl.passed():
			return sent, c.opError("write", os.ErrDeadlineExceeded)
		}
		if room := Window - c.peer.in.Len() - c.heldBack.Len(); room > 0 {
			n := min(room, len(p)-sent)
			to := &c.peer.in
			if c.cut {
				to = &c.heldBack
			}
			to.Write(p[sent : sent+n])
			sent += n
			k.cond.Broadcast()
		}
		if sent == len(p) {
			return sent, nil
		}
		k.cond.Wait()
	}
}

// Close ends the connection. The peer reads the bytes that were sent before, and then io.EOF.
func (c *Conn) Close() error {
	k := c.link
	k.mu.Lock()
	if c.closed {
		k.mu.Unlock()
		return c.opError("close", net.ErrClosed)
	}
	c.closed = true
	c.rerr, c.werr = net.ErrClosed, net.ErrClosed
	c.rdl.stop()
	c.wdl.stop()
	peer := c.peer
	c.deliver(func() {
		peer.eof = true
		if peer.werr == nil {
			peer.werr = os.NewSyscallError("write", syscall.EPIPE)
		}
	})
	both := peer.closed
	if both && k.timer != nil {
		k.timer.Stop()
	}
	k.mu.Unlock()
	if both {
		c.net.mu.Lock()
		delete(c.net.links, k)
		c.net.mu.Unlock()
	}
	return nil
}

// resetBoth resets the connection from this end: both ends get ECONNRESET.
func (c *Conn) resetBoth() {
	k := c.link
	k.mu.Lock()
	defer k.mu.Unlock()
	c.reset(syscall.ECONNRESET)
	peer := c.peer
	c.deliver(func() { peer.reset(syscall.ECONNRESET) })
}

// reset breaks this end. The bytes that this end has not read are lost, as with TCP.
func (c *Conn) reset(errno syscall.Errno) {
	if c.closed {
		return
	}
	c.in.Reset()
	c.rerr = os.NewSyscallError("read", errno)
	c.werr = os.NewSyscallError("write", errno)
	c.link.cond.Broadcast()
}

// deliver applies a change at the other end: at once, or when the cut is healed.
func (c *Conn) deliver(f func()) {
	if c.cut {
		c.delayed = append(c.delayed, f)
	} else {
		f()
	}
	c.link.cond.Broadcast()
}

// setCut says for each end whether it is cut.
func (k *link) setCut(cut [2]bool, breakAfter time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch broken := cut[0] || cut[1]; {
	case broken && k.cutAt.IsZero():
		k.cutAt = time.Now()
		if breakAfter > 0 {
			k.timer = time.AfterFunc(breakAfter, k.expire)
		}
	case !broken && k.timer != nil:
		k.timer.Stop()
		fallthrough
	case !broken:
		k.cutAt, k.timer = time.Time{}, nil
	}
	var delayed []func()
	for i, c := range k.ends {
		c.cut = cut[i]
		if c.cut {
			continue
		}
		if c.peer.rerr == nil { // after an error, the bytes cannot be read
			c.peer.in.Write(c.heldBack.Bytes())
		}
		c.heldBack.Reset()
		delayed, c.delayed = append(delayed, c.delayed...), nil
	}
	for _, f := range delayed {
		f()
	}
	k.cond.Broadcast()
}

// Silence returns for how long keepalive probes would have had no answer: see transport.Silence.
func (c *Conn) Silence() time.Duration {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	if c.link.cutAt.IsZero() {
		return 0
	}
	return time.Since(c.link.cutAt)
}

// HasEnded reports whether the peer has closed or reset the connection, as POLLRDHUP does. Bytes may still be unread.
func (c *Conn) HasEnded() bool {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	return !c.closed && (c.eof || c.rerr != nil)
}

// expire breaks a cut connection at both ends. On real hosts, TCP_USER_TIMEOUT and keepalive
// do this at each end separately.
func (k *link) expire() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.cutAt.IsZero() {
		return
	}
	for _, c := range k.ends {
		c.delayed = nil
		c.heldBack.Reset()
		if c.rerr == nil {
			c.reset(syscall.ETIMEDOUT)
		}
	}
}

func (c *Conn) LocalAddr() net.Addr  { return c.local }
func (c *Conn) RemoteAddr() net.Addr { return c.remote }

func (c *Conn) SetDeadline(t time.Time) error { return c.setDeadline(t, &c.rdl, &c.wdl) }

func (c *Conn) SetReadDeadline(t time.Time) error { return c.setDeadline(t, &c.rdl) }

func (c *Conn) SetWriteDeadline(t time.Time) error { return c.setDeadline(t, &c.wdl) }

func (c *Conn) setDeadline(t time.Time, ds ...*deadline) error {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	if c.closed {
		return c.opError("set", net.ErrClosed)
	}
	for _, d := range ds {
		d.set(t, c.link)
	}
	return nil
}

func (c *Conn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "pipe", Source: c.local, Addr: c.remote, Err: err}
}

package transport

import (
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Mux shares one listener between protocols. The first byte that a connection sends says which
// protocol it uses. Each protocol gets its own net.Listener. The Mux removes the first byte
// before it hands the connection over.
//
// Invariant: [Mux.Close] closes every accepted connection that is still open, even if a
// protocol already uses it.
type Mux struct {
	// FirstByteTimeout is how long a connection may take to send its first byte. Too low a value
	// would cut off slow links. The higher it is, the longer silent connections count against
	// MaxPending.
	FirstByteTimeout time.Duration

	// MaxPending limits the number of connections that have not sent their first byte, or that
	// no protocol has accepted yet. Further connections are closed at once.
	MaxPending int

	ln   net.Listener
	done chan struct{}  // closed by Close
	wg   sync.WaitGroup // counts the pending connections

	mu        sync.Mutex
	closed    bool
	pending   int
	listeners map[byte]*muxListener
	conns     map[*muxConn]struct{}

	strangers, silent, refused atomic.Uint64
}

// MuxStats counts the connections that the Mux closed before a protocol got them.
type MuxStats struct {
	Strangers uint64 // no protocol uses their first byte
	Silent    uint64 // they ended, or sent nothing within FirstByteTimeout
	Refused   uint64 // MaxPending was reached
}

// NewMux makes a Mux over ln, which it owns from then on.
func NewMux(ln net.Listener) *Mux {
	return &Mux{
		FirstByteTimeout: 10 * time.Second,
		MaxPending:       1024,
		ln:               ln,
		done:             make(chan struct{}),
		listeners:        map[byte]*muxListener{},
		conns:            map[*muxConn]struct{}{},
	}
}

// Listen returns a listener for the connections that begin with the given byte. Call Listen before
// [Mux.Serve], and only once for each byte. Listen panics if the byte has a listener. When the
// listener has been closed, the Mux closes new connections that begin with this byte.
func (m *Mux) Listen(first byte) net.Listener {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.listeners[first] != nil {
		panic("transport: Mux.Listen was called twice for the same first byte")
	}
	l := &muxListener{mux: m, first: first, ch: make(chan net.Conn), done: make(chan struct{})}
	m.listeners[first] = l
	return l
}

// Stats returns the counters. It may be called at any time.
func (m *Mux) Stats() MuxStats {
	return MuxStats{Strangers: m.strangers.Load(), Silent: m.silent.Load(), Refused: m.refused.Load()}
}

// Serve accepts connections until [Mux.Close], and then returns nil. If the listener fails,
// Serve returns the error. After a temporary error, such as a lack of descriptors, it tries
// again.
func (m *Mux) Serve() error {
	var delay time.Duration
	for {
		c, err := m.ln.Accept()
		if err == nil {
			delay = 0
			m.admit(c)
			continue
		}
		select {
		case <-m.done:
			return nil
		default:
		}
		if !isTemporary(err) {
			return err
		}
		delay = min(max(2*delay, 5*time.Millisecond), time.Second)
		t := time.NewTimer(delay)
		select {
		case <-t.C:
		case <-m.done:
			t.Stop()
			return nil
		}
	}
}

// isTemporary reports whether an error of accept(2) is temporary. A temporary error concerns
// one connection, or comes from a lack of descriptors or memory.
func isTemporary(err error) bool {
	temporary := []error{syscall.ECONNABORTED, syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM}
	return slices.ContainsFunc(temporary, func(e error) bool { return errors.Is(err, e) })
}

func (m *Mux) admit(raw net.Conn) {
	c := &muxConn{Conn: raw, mux: m}
	m.mu.Lock()
	full := m.pending >= m.MaxPending
	if m.closed || full {
		m.mu.Unlock()
		if full {
			m.refused.Add(1)
		}
		raw.Close()
		return
	}
	m.pending++
	m.conns[c] = struct{}{}
	m.wg.Add(1)
	m.mu.Unlock()
	go m.dispatch(c)
}

// dispatch reads the first byte and hands the connection to its protocol.
func (m *Mux) dispatch(c *muxConn) {
	defer m.wg.Done()
	defer func() {
		m.mu.Lock()
		m.pending--
		m.mu.Unlock()
	}()
	var b [1]byte
	c.SetReadDeadline(time.Now().Add(m.FirstByteTimeout))
	if _, err := c.Read(b[:]); err != nil {
		m.silent.Add(1)
		c.Close()
		return
	}
	c.SetReadDeadline(time.Time{})
	m.mu.Lock()
	l := m.listeners[b[0]]
	m.mu.Unlock()
	if l == nil {
		m.strangers.Add(1)
		c.Close()
		return
	}
	select {
	case l.ch <- c:
	case <-l.done:
		c.Close()
	case <-m.done:
		c.Close()
	}
}

// Close closes the listener and every connection that it accepted. It then waits until all
// goroutines of the Mux that use a connection have ended.
func (m *Mux) Close() error {
	m.mu.Lock()
	if m.closed {
		m.mu.Unlock()
		m.wg.Wait()
		return nil
	}
	m.closed = true
	close(m.done)
	open := slices.Collect(maps.Keys(m.conns))
	m.mu.Unlock()
	err := m.ln.Close()
	for _, c := range open {
		c.Close()
	}
	m.wg.Wait()
	return err
}

// muxConn is an accepted connection. Its Mux closes it in [Mux.Close].
type muxConn struct {
	net.Conn
	mux *Mux
}

// NetConn returns the underlying connection, for [Find].
func (c *muxConn) NetConn() net.Conn { return c.Conn }

func (c *muxConn) Close() error {
	c.mux.mu.Lock()
	delete(c.mux.conns, c)
	c.mux.mu.Unlock()
	return c.Conn.Close()
}

// muxListener is the listener of one protocol.
type muxListener struct {
	mux   *Mux
	first byte
	ch    chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func (l *muxListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.ch:
		return c, nil
	case <-l.done:
	case <-l.mux.done:
	}
	return nil, &net.OpError{Op: "accept", Net: l.Addr().Network(), Addr: l.Addr(), Err: net.ErrClosed}
}

func (l *muxListener) Close() error {
	l.once.Do(func() {
		l.mux.mu.Lock()
		delete(l.mux.listeners, l.first)
		l.mux.mu.Unlock()
		close(l.done)
	})
	return nil
}

func (l *muxListener) Addr() net.Addr { return l.mux.ln.Addr() }

// Package pipenet is a network in memory, for simulations. It has listeners, dials and
// buffered connections with deadlines. A test can cause the faults of a real network with one
// call.
//
// It behaves like TCP between hosts where that matters to a distributed system. A process that
// dies resets its connections, and a dial to it is refused at once. A cut link reports no
// error. Dials hang, and sent bytes are held back (as by retransmission) until the link is
// healed or the connection times out. Bytes are never lost from the middle of a stream.
//
// It uses no sockets and no goroutines of its own. It uses only mutexes, condition variables,
// channels and timers, and none of them is global. A [Net] created inside a testing/synctest bubble
// therefore runs in virtual time.
package pipenet

import (
	"context"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Window is how many unread bytes a connection buffers in each direction. Further writes wait.
const Window = 64 << 10

// backlog is how many connections a listener queues. When the queue is full, a dial waits.
const backlog = 128

// Net is the network. An address can be any string. The methods that cut links take an address, or
// the part before its colon, which stands for all addresses of that host.
type Net struct {
	// UserTimeout is how long a connection can stay cut before it breaks at both ends. 0 means
	// never.
	UserTimeout time.Duration

	mu        sync.Mutex
	listeners map[string]*listener
	links     map[*link]struct{}
	cuts      map[[2]string]bool // from, to
	isolated  map[string]bool
	healed    chan struct{} // closed and replaced when links come back
}

// New makes a network without faults. Connections over a cut link break after 10 s.
func New() *Net {
	return &Net{
		UserTimeout: 10 * time.Second,
		listeners:   map[string]*listener{},
		links:       map[*link]struct{}{},
		cuts:        map[[2]string]bool{},
		isolated:    map[string]bool{},
		healed:      make(chan struct{}),
	}
}

// Addr is a host of the network.
type Addr string

func (Addr) Network() string  { return "pipe" }
func (a Addr) String() string { return string(a) }

// Listen opens a listener. If the address is in use, the error wraps syscall.EADDRINUSE.
func (n *Net) Listen(addr string) (net.Listener, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[addr] != nil {
		return nil, opError("listen", "", addr, os.NewSyscallError("bind", syscall.EADDRINUSE))
	}
	l := &listener{net: n, addr: Addr(addr), queue: make(chan *Conn, backlog), done: make(chan struct{})}
	n.listeners[addr] = l
	return l, nil
}

// Dial connects from one host to another. If there is no listener, it fails with
// syscall.ECONNREFUSED at once. Over a cut link it waits until the link is healed or ctx ends.
func (n *Net) Dial(ctx context.Context, from, addr string) (net.Conn, error) {
	for {
		if err := ctx.Err(); err != nil {
			return nil, opError("dial", from, addr, err)
		}
		n.mu.Lock()
		l, healed := n.listeners[addr], n.healed
		if n.isCut(from, addr) || n.isCut(addr, from) {
			n.mu.Unlock()
			select {
			case <-healed:
				continue
			case <-ctx.Done():
				return nil, opError("dial", from, addr, ctx.Err())
			}
		}
		if l == nil {
			n.mu.Unlock()
			return nil, opError("dial", from, addr, os.NewSyscallError("connect", syscall.ECONNREFUSED))
		}
		near, far := n.newLink(from, addr)
		select {
		case l.queue <- far:
			n.mu.Unlock()
			return near, nil
		default:
		}
		delete(n.links, near.link)
		n.mu.Unlock()
		// A full queue is rare, so polling is good enough.
		t := time.NewTimer(10 * time.Millisecond)
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
		}
	}
}

// Dialer returns a function that dials from one host. It is for code that lets its caller
// supply the dial function.
func (n *Net) Dialer(from string) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) { return n.Dial(ctx, from, addr) }
}

// Cut cuts the link between two hosts, both ways.
func (n *Net) Cut(a, b string) {
	n.CutOneWay(a, b)
	n.CutOneWay(b, a)
}

// CutOneWay holds back what one host sends to another. Existing connections still carry bytes the other
// way. Dials hang in both directions.
func (n *Net) CutOneWay(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cuts[[2]string{from, to}] = true
	n.updateLinks()
}

// Isolate cuts a host off from all others.
func (n *Net) Isolate(addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isolated[addr] = true
	n.updateLinks()
}

// Heal repairs every link. The connections then deliver the bytes that they held back.
func (n *Net) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cuts)
	clear(n.isolated)
	n.repaired()
}

// HealOneWay undoes CutOneWay, and leaves all other cuts as they are.
func (n *Net) HealOneWay(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.cuts, [2]string{from, to})
	n.repaired()
}

// Reconnect undoes one call of Isolate.
func (n *Net) Reconnect(addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.isolated, addr)
	n.repaired()
}

// repaired wakes the dials and connections that wait for a link. The caller holds n.mu.
func (n *Net) repaired() {
	close(n.healed)
	n.healed = make(chan struct{})
	n.updateLinks()
}

// Kill simulates the death of the process at addr: its listener closes, and all its
// connections are reset. Dials are refused until a new listener is opened there.
func (n *Net) Kill(addr string) {
	n.mu.Lock()
	l := n.listeners[addr]
	links := slices.Collect(maps.Keys(n.links))
	n.mu.Unlock()
	if l != nil {
		l.Close()
	}
	for _, k := range links {
		for _, c := range k.ends {
			if string(c.local) == addr {
				c.resetBoth()
			}
		}
	}
}

func (n *Net) newLink(from, to string) (near, far *Conn) {
	k := &link{}
	k.cond = sync.NewCond(&k.mu)
	near = &Conn{net: n, link: k, local: Addr(from), remote: Addr(to)}
	far = &Conn{net: n, link: k, local: Addr(to), remote: Addr(from)}
	near.peer, far.peer = far, near
	k.ends = [2]*Conn{near, far}
	n.links[k] = struct{}{}
	return near, far
}

// updateLinks tells every link whether it is cut. The caller holds n.mu.
func (n *Net) updateLinks() {
	for k := range n.links {
		a, b := string(k.ends[0].local), string(k.ends[1].local)
		k.setCut([2]bool{n.isCut(a, b), n.isCut(b, a)}, n.UserTimeout)
	}
}

func (n *Net) isCut(from, to string) bool {
	fromHost, _, _ := strings.Cut(from, ":")
	toHost, _, _ := strings.Cut(to, ":")
	for _, pair := range [...][2]string{{from, to}, {fromHost, toHost}} {
		if pair[0] != pair[1] && (n.isolated[pair[0]] || n.isolated[pair[1]] || n.cuts[pair]) {
			return true
		}
	}
	return false
}

func opError(op, from, to string, err error) error {
	e := &net.OpError{Op: op, Net: "pipe", Addr: Addr(to), Err: err}
	if from != "" {
		e.Source = Addr(from)
	}
	return e
}

// listener queues the far ends of dialled connections.
type listener struct {
	net   *Net
	addr  Addr
	queue chan *Conn
	done  chan struct{}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case <-l.done: // a closed listener accepts nothing, even if connections are still queued
	default:
		select {
		case c := <-l.queue:
			return c, nil
		case <-l.done:
		}
	}
	return nil, opError("accept", "", string(l.addr), net.ErrClosed)
}

func (l *listener) Close() error {
	l.net.mu.Lock()
	defer l.net.mu.Unlock()
	if l.net.listeners[string(l.addr)] != l {
		return opError("close", "", string(l.addr), net.ErrClosed)
	}
	delete(l.net.listeners, string(l.addr))
	close(l.done)
	for {
		select {
		case c := <-l.queue:
			c.resetBoth()
		default:
			return nil
		}
	}
}

func (l *listener) Addr() net.Addr { return l.addr }

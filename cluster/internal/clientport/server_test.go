package clientport

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
)

// talk sends a request, and returns everything that comes until the server closes the
// connection.
func talk(t testing.TB, addr net.Addr, request string) string {
	t.Helper()
	c := nodetest.DialTest(t, addr)
	if _, err := io.WriteString(c, request); err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(c)
	if err != nil {
		t.Fatalf("after %q: %v", b, err)
	}
	return string(b)
}

// expect reads len(want) bytes, and checks that they equal want.
func expect(t testing.TB, r io.Reader, want string) {
	t.Helper()
	b := make([]byte, len(want))
	n, err := io.ReadFull(r, b)
	if string(b[:n]) != want {
		t.Fatalf("got  %q, %v\nwant %q", b[:n], err, want)
	}
}

const probe = "user probe\nlocks probe\nLOCK\nUNLOCK\nEOF\n"

// mustServe checks that a new client is served.
func mustServe(t testing.TB, addr net.Addr) {
	t.Helper()
	want := "owner probe\nlocked 1\nlockname probe\n\n\nowner \nlocked 0\n\n\n"
	if got := talk(t, addr, probe); got != want {
		t.Fatalf("a new client: got %q, want %q", got, want)
	}
}

func TestBadInput(t *testing.T) {
	tooLong := "owner \nlocked 0\nerror too_long\n\n\n"
	idle := "owner \nlocked 0\nerror timeout\n\n\n"
	binary := make([]byte, 1<<10)
	for i := range binary {
		binary[i] = byte(i * 7)
	}
	for _, c := range []struct{ name, in, want string }{
		{"silence", "", idle},
		{"half a line", "user sl", idle},
		{"half a request", "user slow\nlocks a\n", idle},
		{"1 MB without a newline", strings.Repeat("x", 1<<20), tooLong},
		{"64 KiB name", "locks " + strings.Repeat("n", 64<<10) + "\nLOCK\nEOF\n", tooLong},
		{"2 KiB name", "locks " + strings.Repeat("n", 2<<10) + "\nLOCK\nEOF\n", tooLong},
		{"65 names", "locks" + manyNames(65) + "\nLOCK\nEOF\n", "owner \nlocked 0\nerror too_many\n\n\n"},
		{"binary", string(binary) + "\nEOF\n", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			n := nodetest.New(t)
			_, addr := startTestServer(t, n, "tcp", func(cfg *Config) { cfg.Idle = time.Second })
			if got := talk(t, addr, c.in); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
			mustServe(t, addr)
			if c := n.Counts(); c.Holds+c.Waits > 0 {
				t.Errorf("got %+v at the end, want an empty table", c)
			}
		})
	}
}

func manyNames(n int) string {
	var b strings.Builder
	for i := range n {
		b.WriteString(" n")
		b.WriteByte(byte('A' + i%26))
		b.WriteByte(byte('A' + i/26))
	}
	return b.String()
}

// TestSilentHoldersStayConnected keeps two clients silent for longer than Idle. One waits for a
// lock. The other has a hold, and wants to hear when it ends. Neither is disconnected.
func TestSilentHoldersStayConnected(t *testing.T) {
	n := nodetest.New(t)
	n.LockAs(t, "X", "a")
	_, addr := startTestServer(t, n, "tcp", func(cfg *Config) { cfg.Idle = 500 * time.Millisecond })
	waiter := nodetest.DialTest(t, addr)
	io.WriteString(waiter, "user W\nlocks a\nblock 1\nLOCK\n")
	expect(t, waiter, "print_waiting X\n")
	holder := nodetest.DialTest(t, addr)
	io.WriteString(holder, "proto 2\nuser H\nlocks b\ntimeout 5\nLOCK\n")
	expect(t, holder, "proto 2 n1\nowner H\nlocked 1\nlockname b\nfence 2\n\n\n")
	if got := talk(t, addr, ""); !strings.Contains(got, "error timeout\n") {
		t.Fatalf("an idle connection: got %q, want error timeout", got)
	}
	n.Advance(5001)
	expect(t, holder, "lost 2 limit\n")
	n.Apply(schema.Break{Locks: []string{"a"}}, nil)
	expect(t, waiter, "print_obtained\nowner W\nlocked 1\nlockname a\n\n\n")

	// After the end of its hold, the client may be silent for the time Config.Idle. Then the
	// node disconnects the client.
	if b, _ := io.ReadAll(holder); !strings.HasPrefix(string(b), "owner \nlocked 0\nerror timeout this connection has had no request for 500ms") {
		t.Errorf("after the end of the hold: got %q, want error timeout", b)
	}
}

// TestTooManyRequestsDuringAWaitEndIt has a client send 300 KiB of requests while it waits for a
// lock. The client gets an error, the connection ends, and so does the wait.
func TestTooManyRequestsDuringAWaitEndIt(t *testing.T) {
	n := nodetest.New(t)
	n.LockAs(t, "X", "a")
	_, addr := startTestServer(t, n, "tcp", nil)
	c := nodetest.DialTest(t, addr)
	io.WriteString(c, "user W\nlocks a\nblock 1\nLOCK\n")
	expect(t, c, "print_waiting X\n")
	io.WriteString(c, strings.Repeat("STATUS\n", 300<<10/7))
	expect(t, c, "owner \nlocked 0\nerror too_long\n\n\n")
	if rest, err := io.ReadAll(c); err != nil || len(rest) > 0 {
		t.Errorf("after the error: got %q, %v; want the end of the connection", rest, err)
	}
	must(t, waitUntil("the wait ends", func() bool { return n.QueueLen("a") == 0 }))
}

func TestMaxClients(t *testing.T) {
	s, addr := startTestServer(t, nodetest.New(t), "tcp", func(cfg *Config) { cfg.MaxClients = 2 })
	a, b := nodetest.DialTest(t, addr), nodetest.DialTest(t, addr)
	for _, c := range []net.Conn{a, b} {
		io.WriteString(c, "VERSION\n")
		expect(t, c, "version 2.0 1700000000\n\n")
	}
	if got := talk(t, addr, "user U\nlocks A\nLOCK\nEOF\n"); got != "owner \nlocked 0\nerror too_many\n\n\n" {
		t.Errorf("one client too many: got %q, want error too_many", got)
	}
	a.Close()
	must(t, waitUntil("a client has gone", func() bool { return s.clients() < 2 }))
	mustServe(t, addr)
}

// TestClientThatNeverReadsIsCutOff has a client send many requests and read no replies. It is
// disconnected, and other clients are served as usual.
func TestClientThatNeverReadsIsCutOff(t *testing.T) {
	n := nodetest.New(t)
	for i := range 1000 {
		n.LockAs(t, "U", fmt.Sprintf("%s%d", strings.Repeat("x", 500), i))
	}
	s, addr := startTestServer(t, n, "tcp", func(cfg *Config) { cfg.WriteTimeout = 300 * time.Millisecond })
	c := nodetest.DialTest(t, addr)
	go io.WriteString(c, strings.Repeat("LOCK_LIST\n", 1000))
	must(t, waitUntil("the client is connected", func() bool { return s.clients() > 0 }))
	mustServe(t, addr)
	must(t, waitUntil("the client is disconnected", func() bool { return s.clients() == 0 }))
}

// brokenConn fails when a grant is written, as if the client had just gone.
type brokenConn struct{ net.Conn }

func (c brokenConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte("locked 1")) {
		return 0, syscall.EPIPE
	}
	return c.Conn.Write(b)
}

// TestUndeliveredGrantIsUndone has the write of a grant fail, once for a lock that is free and
// once after a wait. The node must then release the lock, because the client does not know of
// the grant.
func TestUndeliveredGrantIsUndone(t *testing.T) {
	n := nodetest.New(t)
	n.LockAs(t, "X", "b")
	cfg := &Config{Idle: time.Minute, WriteTimeout: time.Minute}
	for _, lock := range []string{"a", "b"} {
		near, far := net.Pipe()
		cfg.Access = access.Open(access.Cluster{Submit: n.Submit}, cfg.Logger)
		over := make(chan struct{})
		go func() {
			defer close(over)
			newSession(t.Context(), brokenConn{far}, n, cfg).serve()
		}()
		io.WriteString(near, "user U\nlocks "+lock+"\nblock 1\nLOCK\n")
		if lock == "b" {
			expect(t, near, "print_waiting X\n")
			n.Apply(schema.Break{Locks: []string{"b"}}, nil)
		}
		<-over
		if got := n.Holder(lock); got != "" {
			t.Errorf("%s is held by %q, want nobody", lock, got)
		}
	}
}

func TestHungUp(t *testing.T) {
	for _, network := range []string{"tcp", "unix"} {
		addr := "127.0.0.1:0"
		if network == "unix" {
			addr = t.TempDir() + "/s"
		}
		ln, err := net.Listen(network, addr)
		must(t, err)
		defer ln.Close()
		for _, say := range []string{"", "unread"} {
			near, err := net.Dial(network, ln.Addr().String())
			must(t, err)
			far, err := ln.Accept()
			must(t, err)
			io.WriteString(near, say)
			if hungUp(far) {
				t.Errorf("%s: got true while the client is connected, want false", network)
			}
			near.Close()
			must(t, waitUntil(network+": hung up", func() bool { return hungUp(far) }))
			far.Close()
		}
	}
}

// TestClientMayActWhileItsLockIsPending sends a LOCK whose answer is delayed. Before the
// answer, the client hangs up, cancels, reaches its wait limit, or sends more requests.
func TestClientMayActWhileItsLockIsPending(t *testing.T) {
	lock := "proto 2\nuser U\nlocks a\nblock 1\nLOCK\n"
	start := func(t *testing.T, request string, late bool) (*nodetest.Node, *Server, net.Conn) {
		t.Parallel()
		n := nodetest.New(t)
		n.Stall, n.Late = make(chan struct{}), late
		s, addr := startTestServer(t, n, "tcp", nil)
		c := nodetest.DialTest(t, addr)
		io.WriteString(c, request)
		expect(t, c, "proto 2 n1\n")
		return n, s, c
	}
	for _, late := range []bool{false, true} { // with true, the grant arrives just after the client has given up
		t.Run(fmt.Sprint("hang up, late grant ", late), func(t *testing.T) {
			n, s, c := start(t, lock, late)
			c.Close()
			must(t, waitUntil("the session ends", func() bool { return s.clients() == 0 }))
			if h := n.Holder("a"); h != "" {
				t.Errorf("the lock is held by %q, want nobody: the client has gone", h)
			}
		})
		t.Run(fmt.Sprint("cancel, late grant ", late), func(t *testing.T) {
			n, _, c := start(t, lock, late)
			io.WriteString(c, "CANCEL\nPING\n")
			expect(t, c, "owner \nlocked 0\nerror cancelled the client has sent CANCEL\n\n\npong\n")
			if h := n.Holder("a"); h != "" {
				t.Errorf("the lock is held by %q, want nobody: the client has cancelled", h)
			}
		})
	}
	t.Run("longest wait", func(t *testing.T) {
		_, _, c := start(t, "proto 2\nwait 0.1\n"+lock, false)
		expect(t, c, "proto 2 n1\nowner \nlocked 0\nerror timeout not granted within 100ms\n\n\n")
	})
	t.Run("send more requests", func(t *testing.T) {
		n, s, c := start(t, lock+"STATUS\n", false)
		must(t, waitUntil("the session reads during its LOCK", func() bool { return s.watches() == 1 }))
		io.WriteString(c, "UNLOCK\nPI")
		close(n.Stall)
		expect(t, c, "owner U\nlocked 1\nlockname a\nfence 1\n\n\nowner U\nlocked 1\nlockname a\nfence 1\n\n\nowner \nlocked 0\n\n\n")
		io.WriteString(c, "NG\n")
		expect(t, c, "pong\n")
	})
}

// watches returns the number of sessions that read from their client while its LOCK is pending.
func (s *Server) watches() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for ss := range s.sessions {
		ss.mu.Lock()
		if ss.watch == watched {
			n++
		}
		ss.mu.Unlock()
	}
	return n
}

// TestNewClientsAreRefusedWithoutALeader makes the leader unreachable. The server then closes
// its listeners, so the connect of a new client fails. Open connections stay.
func TestNewClientsAreRefusedWithoutALeader(t *testing.T) {
	for _, network := range []string{"tcp", "unix"} {
		t.Run(network, func(t *testing.T) {
			n := nodetest.New(t)
			n.LockAs(t, "X", "a")
			var reach atomic.Bool
			reach.Store(true)
			_, addr := startTestServer(t, n, network, func(cfg *Config) { cfg.Reachable = reach.Load })
			w := nodetest.DialTest(t, addr)
			io.WriteString(w, "user W\nlocks a\nblock 1\nLOCK\n")
			expect(t, w, "print_waiting X\n")

			connect := func() error {
				c, err := net.Dial(addr.Network(), addr.String())
				if err == nil {
					c.Close()
				}
				return err
			}
			if network == "unix" {
				must(t, os.Chmod(addr.String(), 0o772))
			}
			reach.Store(false)
			must(t, waitUntil("connections are refused", func() bool {
				err := connect()
				return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT)
			}))
			reach.Store(true)
			must(t, waitUntil("connections are accepted", func() bool { return connect() == nil }))
			mustServe(t, addr)
			if network == "unix" {
				must(t, waitUntil("the same users as before may connect", func() bool {
					info, err := os.Stat(addr.String())
					return err == nil && info.Mode().Perm() == 0o772
				}))
			}
			n.Apply(schema.Break{Locks: []string{"a"}}, nil)
			expect(t, w, "print_obtained\nowner W\nlocked 1\nlockname a\n\n\n")
		})
	}
}

// TestStoppingNodeSendsClientsElsewhere stops a node. Clients with protocol 2 are told which
// other nodes they can use. Older clients get an error.
func TestStoppingNodeSendsClientsElsewhere(t *testing.T) {
	n := nodetest.New(t)
	n.LockAs(t, "X", "a")
	s, addr := startTestServer(t, n, "tcp", nil)
	oldIdle, oldWaiting, idle, waiting, staying := nodetest.DialTest(t, addr), nodetest.DialTest(t, addr), nodetest.DialTest(t, addr), nodetest.DialTest(t, addr), nodetest.DialTest(t, addr)
	io.WriteString(oldIdle, "VERSION\n")
	expect(t, oldIdle, "version 2.0 1700000000\n\n")
	io.WriteString(oldWaiting, "user O\nlocks a\nblock 1\nLOCK\nEOF\n")
	expect(t, oldWaiting, "print_waiting X\n")
	io.WriteString(idle, "proto 2\n")
	expect(t, idle, "proto 2 n1\n")
	io.WriteString(waiting, "proto 2\nuser W\nlocks a\nblock 1\nLOCK\n")
	expect(t, waiting, "proto 2 n1\nprint_waiting X\nplace 2\n")
	io.WriteString(staying, "proto 2\nuser S\nlocks a\nblock 1\nLOCK\n")
	expect(t, staying, "proto 2 n1\nprint_waiting X\nplace 3\n")

	moved := make(chan struct{})
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer close(moved)
		s.Move(ctx, []string{"h2:1751", "h3:1751"})
	}()
	rest := func(c net.Conn) string {
		b, err := io.ReadAll(c)
		if err != nil {
			t.Error(err)
		}
		return string(b)
	}
	if got := rest(oldIdle); got != "owner \nlocked 0\nerror stopping\n\n\n" {
		t.Errorf("an old client: got %q, want error stopping", got)
	}
	if got := rest(oldWaiting); got != "owner \nlocked 0\nerror stopping\n\n\n" {
		t.Errorf("an old client that waits: got %q, want error stopping", got)
	}
	if got := rest(idle); got != "moved h2:1751 h3:1751\n" {
		t.Errorf("an idle client: got %q, want the other nodes", got)
	}
	expect(t, waiting, "moved h2:1751 h3:1751\n")
	expect(t, staying, "moved h2:1751 h3:1751\n")
	if _, err := net.Dial("tcp", addr.String()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a new connection: got %v, want %v", err, syscall.ECONNREFUSED)
	}

	// A client that disconnects now keeps its place in the queue. A client that stays can
	// still get its lock from this node.
	waiting.Close()
	must(t, waitUntil("the connection ends", func() bool { return s.clients() == 1 }))
	if q := n.QueueLen("a"); q != 2 {
		t.Errorf("%d requests are queued, want 2", q)
	}
	n.Apply(schema.Break{Locks: []string{"a"}}, nil) // W is next, but it has gone, so S gets the lock
	expect(t, staying, "print_obtained\nowner S\nlocked 1\nlockname a\nfence 3\n\n\n")
	if h := n.Holder("a"); h != "S" {
		t.Errorf("lock a is held by %q, want S", h)
	}
	cancel()
	<-moved
	s.Close()
	if c := s.clients(); c > 0 {
		t.Errorf("got %d sessions after Close, want none", c)
	}
}

func TestListenClient(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	dead, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	must(t, err)
	dead.SetUnlinkOnClose(false) // the socket stays, as after SIGKILL
	must(t, dead.Close())

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Listen(cancelled, "unix", path); !errors.Is(err, context.Canceled) || errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("with a cancelled context: got %v, want %v", err, context.Canceled)
	}

	live, err := Listen(t.Context(), "unix", path)
	must(t, err)
	if _, err := Listen(t.Context(), "unix", path); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("while another server runs: got %v, want %v", err, syscall.EADDRINUSE)
	}
	c, err := net.Dial("unix", path)
	if err != nil {
		t.Errorf("connect to the running server: %v", err)
	} else {
		c.Close()
	}
	must(t, live.Close())

	must(t, os.WriteFile(path, []byte("precious"), 0o600))
	if _, err := Listen(t.Context(), "unix", path); err == nil {
		t.Error("listen on a regular file: got no error")
	}
	if b, _ := os.ReadFile(path); string(b) != "precious" {
		t.Error("the regular file was removed or changed")
	}

	tcp, err := Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	defer tcp.Close()
	if _, err := Listen(t.Context(), "tcp", tcp.Addr().String()); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("while another server runs: got %v, want %v", err, syscall.EADDRINUSE)
	}
}

// A socket is in use even if its owner accepts no connection.
func TestListenLeavesBusySocketsAlone(t *testing.T) {
	for name, kind := range map[string]int{"full backlog": syscall.SOCK_STREAM, "datagram socket": syscall.SOCK_DGRAM} {
		path := filepath.Join(t.TempDir(), "s")
		fd, err := syscall.Socket(syscall.AF_UNIX, kind|syscall.SOCK_CLOEXEC, 0)
		must(t, err)
		defer syscall.Close(fd)
		must(t, syscall.Bind(fd, &syscall.SockaddrUnix{Name: path}))
		if kind == syscall.SOCK_STREAM {
			must(t, syscall.Listen(fd, 0))
			c, err := net.Dial("unix", path) // fills the backlog
			must(t, err)
			defer c.Close()
		} else {
			_, err := net.Dial("unix", path)
			if errors.Is(err, syscall.ECONNREFUSED) {
				t.Log("this kernel or sandbox answers for a datagram socket as for a dead one")
				continue
			}
		}
		if _, err := Listen(t.Context(), "unix", path); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("%s: got %v, want %v", name, err, syscall.EADDRINUSE)
		}
	}
}

// A server that stops removes its socket, perhaps just before the test connection.
func TestVanishedSocketIsNotInUse(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	old, err := net.Listen("unix", path)
	must(t, err)
	if err := removeStale(deadlineHook{t.Context(), func() { old.Close() }}, path); err != nil {
		t.Error(err)
	}
}

// deadlineHook is a context that calls a function when it is asked for its deadline, as before a dial.
type deadlineHook struct {
	context.Context
	hook func()
}

func (c deadlineHook) Deadline() (time.Time, bool) {
	c.hook()
	return c.Context.Deadline()
}

// TestPipelining sends many requests at once. They are answered in order.
func TestPipelining(t *testing.T) {
	const pairs = 2000
	_, addr := startTestServer(t, nodetest.New(t), "tcp", nil)
	c := nodetest.DialTest(t, addr)
	go io.WriteString(c, "user U\nlocks A\nblock 1\n"+strings.Repeat("LOCK\nUNLOCK\n", pairs)+"EOF\n")
	r := bufio.NewReader(c)
	for range pairs {
		expect(t, r, "owner U\nlocked 1\nlockname A\n\n\nowner \nlocked 0\n\n\n")
	}
	if b, err := io.ReadAll(r); err != nil || len(b) > 0 {
		t.Errorf("after the last reply: got %q, %v; want the end of the connection", b, err)
	}
}

// TestStoppedWaiterIsPassedOver stops the process of a waiter, as Ctrl-Z does. The next waiter
// gets the lock. When the process continues, its request is queued again.
func TestStoppedWaiterIsPassedOver(t *testing.T) {
	n := nodetest.New(t)
	n.LockAs(t, "X", "a")
	_, addr := startTestServer(t, n, "tcp", nil)
	stopped, next := nodetest.DialTest(t, addr), nodetest.DialTest(t, addr)
	io.WriteString(stopped, "user S\nlocks a\nblock 1\npid 41\nhostname h\nautounlock 1\nLOCK\n")
	expect(t, stopped, "print_waiting X\n")
	io.WriteString(next, "user N\nlocks a\nblock 1\nLOCK\n")
	expect(t, next, "print_waiting X\n")
	stop := func(is bool) {
		n.Mu.Lock()
		defer n.Mu.Unlock()
		n.StoppedPIDs = map[int32]bool{41: is}
	}
	stop(true)
	n.Apply(schema.Release{Owner: "X", Locks: []string{"a"}}, nil)
	expect(t, next, "print_obtained\nowner N\nlocked 1\nlockname a\n\n\n")
	stop(false)
	expect(t, stopped, "print_waiting N\n")
	io.WriteString(next, "UNLOCK\n")
	expect(t, next, "owner S\nlocked 0\n\n\n")
	expect(t, stopped, "print_obtained\nowner S\nlocked 1\nlockname a\n\n\n")
}

// TestStoppedWaiterHearsOfItsLoss stops the process of a client that waits for one lock and
// holds another. The client must be told when that hold ends.
func TestStoppedWaiterHearsOfItsLoss(t *testing.T) {
	n := nodetest.New(t)
	n.LockAs(t, "X", "a")
	_, addr := startTestServer(t, n, "tcp", nil)
	c := nodetest.DialTest(t, addr)
	io.WriteString(c, "proto 2\nuser S\nlocks b\ntimeout 5\npid 41\nhostname h\nLOCK\n")
	expect(t, c, "proto 2 n1\nowner S\nlocked 1\nlockname b\nfence 2\n\n\n")
	io.WriteString(c, "user S\nlocks a\nblock 1\ntimeout 0\npid 41\nhostname h\nautounlock 1\nLOCK\n")
	expect(t, c, "print_waiting X\nplace 1\n")
	n.Mu.Lock()
	n.StoppedPIDs = map[int32]bool{41: true}
	n.Mu.Unlock()
	n.Apply(schema.Release{Owner: "X", Locks: []string{"a"}}, nil)
	n.Advance(5001)
	expect(t, c, "lost 2 limit\n")
}

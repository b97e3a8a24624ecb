package clientport

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/pipenet"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/transport"
)

// remoteListener makes its clients look like those of another host.
type remoteListener struct {
	net.Listener
	accepted chan net.Conn // may be nil
}

type otherHostConn struct{ net.Conn }

func (c otherHostConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }
func (c otherHostConn) NetConn() net.Conn    { return c.Conn }

func (l remoteListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if l.accepted != nil {
		l.accepted <- c
	}
	return otherHostConn{c}, nil
}

func askAsPerl(c net.Conn, user string) {
	fmt.Fprintf(c, "user %s\nlocks a\nblock 1\ntimeout 0\nLOCK\n\nEOF\n\n", user)
}

func releaseAs(n *nodetest.Node, owner string) {
	n.Apply(schema.Release{Owner: owner, Locks: []string{"a"}}, nil)
}

// perlSite is a server in virtual time, at which X holds the lock a. It keeps two connections of silent hosts.
type perlSite struct {
	queue
	server *Server
}

func atPerlSite(t *testing.T, f func(perlSite)) {
	synctest.Test(t, func(t *testing.T) {
		q := queue{t, nodetest.New(t), pipenet.New()}
		q.net.UserTimeout = 0
		q.node.LockAs(t, "X", "a")
		ln, err := q.net.Listen("server:1")
		nodetest.Must(t, err)
		s := Start(q.node, []net.Listener{remoteListener{Listener: ln}}, Config{Logger: hclog.NewNullLogger(), MaxClients: 2 * keptParts, Memory: 1 << 30, Holders: new(Holders)})
		defer s.Close()
		f(perlSite{q, s})
	})
}

// wait sends a request from the host that has the user's name.
func (p perlSite) wait(user string) net.Conn {
	c, err := p.net.Dial(p.t.Context(), user+":1", "server:1")
	nodetest.Must(p.t, err)
	askAsPerl(c, user)
	synctest.Wait()
	return c
}

func (p perlSite) cut(user string) { p.net.Cut(user+":1", "server:1") }

func (p perlSite) wantQueue(after time.Duration, want int) {
	p.t.Helper()
	time.Sleep(after)
	if got := p.node.QueueLen("a"); got != want {
		p.t.Errorf("%d requests wait, want %d", got, want)
	}
}

// wantEnd reads all that the client gets.
func wantEnd(t *testing.T, c net.Conn, want string) {
	t.Helper()
	c.SetReadDeadline(time.Now().Add(time.Minute))
	got, err := io.ReadAll(c)
	if err != nil || !strings.Contains(string(got), want) {
		t.Errorf("the client got %q, %v; want %q and the end of the connection", got, err, want)
	}
}

func TestPassiveWaiterGetsItsLockAfterAnyGap(t *testing.T) {
	for _, gap := range []time.Duration{5 * time.Second, 70 * time.Second, time.Hour, keepTime - time.Minute} {
		for _, releaseAt := range []time.Duration{urgentProbe, gap / 2, gap + time.Minute} {
			t.Run(fmt.Sprint(gap, " with a release after ", releaseAt), func(t *testing.T) {
				atPerlSite(t, func(p perlSite) {
					c := p.wait("perl")
					p.cut("perl")
					time.AfterFunc(releaseAt, p.release)
					time.Sleep(gap)
					if p.node.Holder("a") == "perl" {
						t.Error("the waiter of a silent host has the lock")
					}
					p.net.Heal()
					p.wantHolder(2*time.Minute, "perl")
					wantEnd(t, c, "print_waiting X\nprint_obtained\nowner perl\nlocked 1\n")
				})
			})
		}
	}
}

func TestPassiveWaiterKeepsItsPlaceThroughAShortGap(t *testing.T) {
	atPerlSite(t, func(p perlSite) {
		c := p.wait("first")
		p.wait("second")
		p.cut("first")
		time.Sleep(transport.ClientSilence - time.Second)
		p.net.Heal()
		time.Sleep(time.Hour)
		p.release()
		p.wantHolder(time.Millisecond, "first")
		wantEnd(t, c, "print_waiting X\nprint_obtained\nowner first\nlocked 1\n")
	})
}

func TestWaitersOfDeadHostsDelayOthersOnlyBriefly(t *testing.T) {
	for silence, delay := range map[time.Duration]time.Duration{urgentProbe: 2 * maxProbe, transport.ClientSilence + 2*rollCallTime: 0} {
		atPerlSite(t, func(p perlSite) {
			for _, user := range []string{"dead1", "dead2"} {
				p.wait(user)
				p.cut(user)
			}
			p.wait("live")
			time.Sleep(silence)
			p.release()
			p.wantHolder(delay+time.Millisecond, "live")
			releaseAs(p.node, "live")
			p.wantHolder(2*keepTime, "")
		})
	}
}

func TestPassiveWaiterSurvivesAGapWhileItsLockIsPending(t *testing.T) {
	atPerlSite(t, func(p perlSite) {
		p.release()
		p.node.Stall = make(chan struct{})
		c := p.wait("perl")
		p.cut("perl")
		time.Sleep(2 * transport.ClientSilence)
		close(p.node.Stall)
		p.wantHolder(time.Minute, "")
		p.net.Heal()
		wantEnd(t, c, "print_obtained\nowner perl\nlocked 1\n")
	})
}

// Without an error, an old lockersh would take the end of its connection as a reason to run its command.
func TestKeptConnectionsAreBoundedAndEndWithAnError(t *testing.T) {
	atPerlSite(t, func(p perlSite) {
		for _, end := range []struct {
			after time.Duration
			want  string
		}{{keepTime, "error timeout"}, {time.Minute, "print_waiting X\nprint_waiting X\n"}, {keepTime, "error timeout"}} {
			var conns []net.Conn
			for _, user := range []string{"one", "two", "three"} {
				conns = append(conns, p.wait(user))
				p.cut(user)
				time.Sleep(time.Second)
			}
			p.wantQueue(2*transport.ClientSilence, 0)
			if kept, counted := p.server.clients(), p.server.Fills()[0].Used; kept != 2 || counted != 0 {
				t.Errorf("%d connections are kept, and %d count for a share; want 2 and 0", kept, counted)
			}
			time.Sleep(end.after)
			p.net.Heal()
			wantEnd(t, conns[2], "error too_many")
			for _, c := range conns[:2] {
				if strings.HasPrefix(end.want, "error") {
					wantEnd(t, c, end.want)
				} else {
					expect(t, c, end.want)
					time.Sleep(2 * resetTime)
				}
				c.Close()
			}
			p.wantQueue(time.Second, 0)
		}
	})
}

// Signs looks at only a few waiters of a host's name, and a new machine may have taken the name of a dead one.
func TestKeptWaiterHidesNoSignOfLife(t *testing.T) {
	atPerlSite(t, func(p perlSite) {
		holders := p.server.cfg.Holders
		wantAsked := func(want int) {
			t.Helper()
			if got := len(holders.some(&holders.waiters, schema.Origin{})); got != want {
				t.Errorf("%d waiters are asked for a sign of life, want %d", got, want)
			}
		}
		p.wait("dead")
		p.wait("live")
		p.cut("dead")
		p.wantQueue(2*transport.ClientSilence, 1)
		wantAsked(1)
		p.net.Heal()
		p.wantQueue(time.Minute, 2)
		wantAsked(2)
	})
}

func TestKeptWaiterGetsAnErrorIfTheServerStops(t *testing.T) {
	atPerlSite(t, func(p perlSite) {
		c := p.wait("perl")
		p.cut("perl")
		time.Sleep(time.Hour)
		p.server.Move(p.t.Context(), nil)
		p.net.Heal()
		wantEnd(t, c, "error stopping")
	})
}

// realWaiter is a passive waiter on a real socket, with the server's end of its connection.
type realWaiter struct {
	t *testing.T
	net.Conn
	atServer net.Conn
}

func (w realWaiter) control(f func(fd int) error) {
	raw, err := w.atServer.(*net.TCPConn).SyscallConn()
	nodetest.Must(w.t, err)
	nodetest.Must(w.t, raw.Control(func(fd uintptr) { err = f(int(fd)) }))
	if errors.Is(err, unix.EPERM) {
		w.t.Skip("on this kernel, a filter on a TCP socket needs root")
	}
	nodetest.Must(w.t, err)
}

// cut makes the server's kernel drop the client's packets. It returns when a grant would need a probe.
func (w realWaiter) cut() {
	drop := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	w.control(func(fd int) error { return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &drop) })
	w.awaitSilence()
}

func (w realWaiter) awaitSilence() {
	nodetest.Must(w.t, nodetest.WaitUntil("the connection is quiet", func() bool { return transport.Silence(w.atServer) > urgentProbe }))
}

func (w realWaiter) heal() {
	w.control(func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) })
}

// realSite returns a node at which X holds the lock a, and a function that adds a waiter.
func realSite(t *testing.T) (*nodetest.Node, *Server, func(user string) realWaiter) {
	testenv.Slow(t)
	t.Parallel()
	n := nodetest.New(t)
	n.LockAs(t, "X", "a")
	tcp, err := Listen(t.Context(), "tcp", "127.0.0.1:0")
	nodetest.Must(t, err)
	ln := remoteListener{tcp, make(chan net.Conn, 1)}
	s := Start(n, []net.Listener{ln}, Config{Logger: hclog.NewNullLogger()})
	t.Cleanup(s.Close)
	return n, s, func(user string) realWaiter {
		c := nodetest.DialTest(t, ln.Addr())
		c.SetDeadline(time.Now().Add(time.Minute))
		askAsPerl(c, user)
		expect(t, c, "print_waiting X\n")
		return realWaiter{t, c, <-ln.accepted}
	}
}

func TestKernelAnswersForAPassiveWaiter(t *testing.T) {
	n, _, wait := realSite(t)
	cut, live := wait("cut"), wait("live")
	cut.cut()
	live.awaitSilence()
	cut.control(func(fd int) error {
		ms, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT)
		if limit := time.Duration(ms) * time.Millisecond; limit <= keepTime {
			t.Errorf("the kernel ends the connection after %v, want more than %v", limit, keepTime)
		}
		return err
	})
	releaseAs(n, "X")
	expect(t, live, "print_obtained\nowner live\nlocked 1\n")
	cut.heal()
	expect(t, cut, "print_waiting X\nprint_waiting live\n")
	releaseAs(n, "live")
	expect(t, cut, "print_obtained\nowner cut\nlocked 1\n")
}

func TestPassiveWaiterThatHasEndedDuringAGapGetsNoLock(t *testing.T) {
	n, s, wait := realSite(t)
	ended, next := wait("ended"), wait("next")
	ended.cut()
	ended.Close()
	next.awaitSilence()
	releaseAs(n, "X")
	expect(t, next, "print_obtained\nowner next\nlocked 1\n")
	releaseAs(n, "next")
	// The client's kernel repeats its FIN after 3 s, and then after 6 s. A probe comes between these.
	time.Sleep(1500 * time.Millisecond)
	ended.heal()
	nodetest.Must(t, nodetest.WaitUntil("the sessions have ended", func() bool { return s.clients() == 0 }))
	if holder := n.Holder("a"); holder != "" {
		t.Errorf("the lock is held by %q", holder)
	}
}

//go:build jepsen

package run_test

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/netns"
)

// clients stands for the clients' host in lists of node names.
const clients = "clients"

// reachable says whether datagrams from one host must reach another one.
type reachable func(from, to string) bool

// apart parses the description of a fault: "n1 n2 | n3", "leader n1" or "leader n1 and its
// clients".
func apart(_ *testing.T, did string, all []string) reachable {
	left, _, ok := strings.Cut(did, " | ")
	side := nodeName.FindAllString(left, -1)
	return func(from, to string) bool {
		switch {
		case from == clients:
			return !strings.HasSuffix(did, "clients") || to != side[0]
		case !ok && len(side) != 1:
			return true // nothing was cut, and the caller reports that
		}
		return slices.Contains(side, from) == slices.Contains(side, to)
	}
}

// neighbours parses the description of a fault, such as "each node reaches only its neighbours in the ring n3 n1 n2
// n5 n4".
func neighbours(t *testing.T, did string, all []string) reachable {
	circle := nodeName.FindAllString(did, -1)
	if len(circle) != len(all) {
		t.Fatalf("%q does not name all nodes", did)
	}
	return func(from, to string) bool {
		d := slices.Index(circle, from) - slices.Index(circle, to)
		return from == clients || d == 1 || d == -1 || d == len(all)-1 || d == 1-len(all)
	}
}

// oneWay parses the description of a fault: "n1 is deaf" or "n1 is mute".
func oneWay(_ *testing.T, did string, _ []string) reachable {
	one, how, _ := strings.Cut(did, " is ")
	return func(from, to string) bool {
		return from == clients || how == "deaf" && to != one || how == "mute" && from != one
	}
}

func oneLink(_ *testing.T, did string, _ []string) reachable {
	return func(from, to string) bool { return did != from+" | "+to && did != to+" | "+from }
}

func noClients(_ *testing.T, did string, _ []string) reachable {
	some := nodeName.FindAllString(did, -1)
	return func(from, to string) bool { return from != clients || !slices.Contains(some, to) }
}

func noLink(_ *testing.T, did string, _ []string) reachable {
	some := nodeName.FindAllString(did, -1)
	return func(from, to string) bool { return !slices.Contains(some, from) && !slices.Contains(some, to) }
}

// cutsLinks tests a fault that cuts links, with several seeds. Exactly the expected links must
// be cut.
func cutsLinks(kind string, seeds uint64, expected func(t *testing.T, did string, all []string) reachable) faultTest {
	return func(t *testing.T, g *testbed) {
		e := newReceivers(t, g.c)
		everyLink := func(string, string) bool { return true }
		for seed := range seeds {
			g.inject(t, kind, seed, func(did string) {
				want := expected(t, did, e.names())
				cut := 0
				for _, p := range e.pairs() {
					if !want(p[0], p[1]) {
						cut++
					}
				}
				if cut == 0 {
					t.Errorf("%q: no link is expected to be cut, want at least one", did)
				}
				e.compare(t, did, want)
			})
			e.compare(t, "healed", everyLink)
		}
	}
}

// receivers send datagrams between hosts, and count those that arrive.
type receivers struct {
	conns map[string]net.PacketConn // by node; the clients' host only sends

	mu    sync.Mutex
	heard map[string]int // by "from to"
}

func newReceivers(t *testing.T, c *db.Cluster) *receivers {
	t.Helper()
	e := &receivers{conns: map[string]net.PacketConn{}, heard: map[string]int{}}
	var readers sync.WaitGroup
	open := func(name, ip string, within func(func() error) error) {
		var conn net.PacketConn
		if err := within(func() (err error) { conn, err = net.ListenPacket("udp", ip+":0"); return err }); err != nil {
			t.Fatal(err)
		}
		e.conns[name] = conn
		readers.Go(func() {
			b := make([]byte, 100)
			for {
				n, _, err := conn.ReadFrom(b)
				if errors.Is(err, net.ErrClosed) {
					return
				}
				e.mu.Lock()
				e.heard[string(b[:n])+" "+name]++
				e.mu.Unlock()
			}
		})
	}
	t.Cleanup(func() {
		for _, c := range e.conns {
			_ = c.Close()
		}
		readers.Wait()
	})
	for _, n := range c.Nodes {
		open(n.Name, n.Host.IP, n.Host.Within)
	}
	open(clients, netns.Clients, func(f func() error) error { return f() })
	return e
}

// names returns the names of the nodes.
func (e *receivers) names() (all []string) {
	for name := range e.conns {
		if name != clients {
			all = append(all, name)
		}
	}
	return all
}

// pairs returns all tested links, each as sender and receiver.
func (e *receivers) pairs() (all [][2]string) {
	for from := range e.conns {
		for to := range e.conns {
			if from != to && to != clients {
				all = append(all, [2]string{from, to})
			}
		}
	}
	return all
}

// compare checks that exactly the expected links work. It sends datagrams on all links, until a
// few have arrived on each link that should work. If any other link worked, a datagram would have
// arrived there by then, too.
func (e *receivers) compare(t *testing.T, when string, want reachable) {
	t.Helper()
	e.mu.Lock()
	clear(e.heard)
	e.mu.Unlock()
	const times = 3
	missing := ""
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		for _, p := range e.pairs() {
			_, _ = e.conns[p[0]].WriteTo([]byte(p[0]), e.conns[p[1]].LocalAddr()) // a link may be down
		}
		missing = ""
		e.mu.Lock()
		for _, p := range e.pairs() {
			if want(p[0], p[1]) && e.heard[p[0]+" "+p[1]] < times {
				missing += fmt.Sprintf(" %s to %s", p[0], p[1])
			}
		}
		e.mu.Unlock()
		if missing == "" {
			break
		}
	}
	if missing != "" {
		t.Errorf("%s: no datagrams arrived:%s", when, missing)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, p := range e.pairs() {
		if n := e.heard[p[0]+" "+p[1]]; n > 0 && !want(p[0], p[1]) {
			t.Errorf("%s: %s received datagrams from %s %d times, want none", when, p[1], p[0], n)
		}
	}
}

// resetsConnections: every connection to the node is refused.
func resetsConnections(t *testing.T, g *testbed) {
	g.inject(t, "reset", 1, func(did string) {
		some, others := g.affected(t, did)
		var ln net.Listener
		one := some[0].Host
		if err := one.Within(func() (err error) { ln, err = net.Listen("tcp", one.IP+":0"); return err }); err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		from := map[string]func(func() error) error{netns.Clients: func(f func() error) error { return f() }}
		for _, n := range others {
			from[n.Host.IP] = n.Host.Within
		}
		for ip, within := range from {
			err := within(func() error {
				d := net.Dialer{Timeout: patience, LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}
				c, err := d.Dial("tcp", ln.Addr().String())
				if err == nil {
					_ = c.Close()
				}
				return err
			})
			if !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("%q: a connection from %s returned %v, want ECONNREFUSED", did, ip, err)
			}
		}
	})
}

// losesPackets: some datagrams arrive, and some do not.
func losesPackets(t *testing.T, g *testbed) {
	g.inject(t, "loss", 1, func(did string) {
		a, b := g.c.Nodes[0].Host, g.c.Nodes[1].Host
		var from, to net.PacketConn
		for h, c := range map[*netns.Host]*net.PacketConn{a: &from, b: &to} {
			if err := h.Within(func() (err error) { *c, err = net.ListenPacket("udp", h.IP+":0"); return err }); err != nil {
				t.Fatal(err)
			}
			defer (*c).Close()
		}
		// Send one datagram at a time, so that no full buffer can drop one.
		const packets = 400
		arrived := 0
		for range packets {
			if _, err := from.WriteTo([]byte("x"), to.LocalAddr()); err != nil {
				t.Fatal(err)
			}
			if err := to.SetReadDeadline(time.Now().Add(time.Millisecond)); err != nil {
				t.Fatal(err)
			}
			if _, _, err := to.ReadFrom(make([]byte, 1)); err == nil {
				arrived++
			}
		}
		// A read that times out counts as a loss. If its datagram is only late, the next read gets it.
		if arrived == 0 || arrived == packets {
			t.Errorf("%q: %d of %d datagrams arrived, want some, but not all", did, arrived, packets)
		}
	})
}

// sendsSlowly: a stream is not faster than its bandwidth allows.
func sendsSlowly(t *testing.T, g *testbed) {
	g.inject(t, "slow", 3, func(did string) {
		some, others := g.affected(t, did)
		_, rest, _ := strings.Cut(did, " sends ")
		kbit := 0
		if _, err := fmt.Sscanf(rest, "%d kbit/s", &kbit); err != nil {
			t.Fatal(err)
		}
		const bytes, burst = 48 << 10, 8 << 10
		at := time.Now()
		if err := stream(some[0].Host, others[0].Host, bytes); err != nil {
			t.Fatal(err)
		}
		least := time.Duration(bytes-burst) * 8 * time.Millisecond / time.Duration(kbit)
		if took := time.Since(at); took < least {
			t.Errorf("%q: %d bytes took %v, want at least %v", did, bytes, took, least)
		}
	})
}

// delaysPackets: every packet of the named hosts is delayed.
func delaysPackets(kind string) faultTest {
	return func(t *testing.T, g *testbed) {
		g.inject(t, kind, 1, func(did string) {
			some, others := g.affected(t, did)
			_, rest, _ := strings.Cut(did, ": each packet is delayed by ")
			a, b, _ := strings.Cut(rest, " to ")
			least, errA := time.ParseDuration(a)
			most, errB := time.ParseDuration(b)
			if err := errors.Join(errA, errB); err != nil || most == 0 {
				t.Fatalf("%q: %v", did, err)
			}
			for _, n := range some {
				at := time.Now()
				if err := stream(others[0].Host, n.Host, 10); err != nil {
					t.Errorf("%q: %v", did, err)
				}
				// A new connection needs three packets, one after the other.
				if took := time.Since(at); took < 3*least || n.Host.Delayed() < 3 {
					t.Errorf("%q: a stream took %v, and %d packets were delayed; want at least three times the delay, and 3 packets", did, took, n.Host.Delayed())
				}
			}
		})
	}
}

package systest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// hangUpOn sends SIGHUP to a node, and waits until the node has handled it.
func hangUpOn(t *testing.T, n *farm.Node) {
	t.Helper()
	before := strings.Count(n.Log(), "SIGHUP")
	must(t, n.Signal(syscall.SIGHUP))
	testwait.Within(t, grantTime, n.Name+" to handle SIGHUP", func() error {
		if strings.Count(n.Log(), "SIGHUP") == before {
			return errors.New("its log has no new line")
		}
		return nil
	})
}

// refusals returns how often a node has refused something for that reason, by its metrics.
func refusals(t *testing.T, n *farm.Node, reason string) int {
	t.Helper()
	resp, err := http.Get("http://" + n.HTTP() + "/metrics")
	must(t, err)
	defer resp.Body.Close()
	m := regexp.MustCompile(`lockerd_refusals_total\{reason="` + reason + `"\} (\d+)`).FindSubmatch(must1(io.ReadAll(resp.Body))(t))
	if m == nil {
		t.Fatalf("%s has no counter for %s", n.Name, reason)
	}
	return must1(strconv.Atoi(string(m[1])))(t)
}

// traffic is a load on a cluster. Workers compete for one lock. A second lock has one hold and one
// waiter, which must both last until finish.
type traffic struct {
	contenders
	t         *testing.T
	ctx       context.Context
	incumbent *locker.Locker
	next      chan error // gets the result of the waiter
	stop      func()
}

func startTraffic(t *testing.T, f *farm.Farm, keyFile string) *traffic {
	t.Helper()
	tr := &traffic{t: t, ctx: limited(t, 10*time.Minute), next: make(chan error, 1)}
	options := func(first int, user, lock string) locker.Options {
		o := locker.Options{KeyFile: keyFile, User: user, Locks: []string{lock}, HoldLimit: locker.NoLimit, ConnectTries: 100, ConnectDelay: 50 * time.Millisecond}
		for i := range f.Nodes {
			o.Hosts = append(o.Hosts, f.Nodes[(first+i)%len(f.Nodes)].Client())
		}
		return o
	}
	tr.incumbent = must1(locker.Acquire(tr.ctx, options(0, "incumbent", "secret-kept")))(t)
	busy, cancel := context.WithCancel(tr.ctx)
	var workers, waiter sync.WaitGroup
	waiter.Go(func() {
		l, err := locker.Acquire(tr.ctx, options(1, "waiter", "secret-kept"))
		if err == nil {
			err = l.Close()
		}
		tr.next <- err
	})
	for i := range 6 { // enough that some share a connection
		workers.Go(func() {
			if err := tr.contend(busy, options(i/5*(len(f.Nodes)-1), fmt.Sprint("worker", i), "secret-busy"), 5*time.Millisecond); err != nil {
				t.Errorf("worker %d: %v", i, err)
			}
		})
	}
	tr.stop = func() { cancel(); workers.Wait() }
	t.Cleanup(func() { tr.stop(); waiter.Wait() })
	tr.goesOn()
	return tr
}

// goesOn waits for further grants.
func (tr *traffic) goesOn() {
	tr.t.Helper()
	before := tr.grants.Load()
	testwait.Within(tr.t, time.Minute, "further grants", func() error {
		if now := tr.grants.Load(); now < before+20 {
			return fmt.Errorf("%d grants", now-before)
		}
		return nil
	})
}

// finish checks that the hold and the waiter have lasted.
func (tr *traffic) finish() {
	tr.t.Helper()
	tr.stop()
	select {
	case err := <-tr.next:
		tr.t.Fatalf("the waiter has ended too early: %v", err)
	default:
	}
	must(tr.t, tr.incumbent.Unlock(tr.ctx))
	must(tr.t, <-tr.next)
}

// awaitMembers waits until every node lists all nodes, and ok accepts each of them.
func awaitMembers(t *testing.T, f *farm.Farm, ok func(api.Member) bool) {
	t.Helper()
	for _, n := range f.Nodes {
		testwait.Within(t, 2*time.Minute, "the members at "+n.Name, func() error {
			if list, err := n.API().Members(t.Context()); err != nil || len(list) != len(f.Nodes) || slices.ContainsFunc(list, func(m api.Member) bool { return !ok(m) }) {
				return fmt.Errorf("got %+v, %v", list, err)
			}
			return nil
		})
	}
}

// TestKeyRotationFailsNoRequest rotates the key twice under load: once with the new key as the
// last line, and once as the first. A job that was started with the original key keeps its
// lock, even when only its child is left.
func TestKeyRotationFailsNoRequest(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 3, Agents: 1, Args: []string{"--plaintext", "off"}})
	d.env = append(d.env, "IPCLOCKER_KEY_FILE="+d.path("client.key"))
	d.expect(0, "", "cp client.key first.key; lockctl token --key-file server.key --role admin >first.token; mkfifo started end")
	job := d.shell().start(`exec lockersh --lock job 'cat end & echo $$ >started; wait'`)
	shell := d.expect(0, `^\d+\n$`, "cat started")
	load := startTraffic(t, f, d.path("client.key"))

	for _, step := range []struct {
		script string
		keys   int
	}{
		{"lockctl keygen >>server.key", 2},
		{"sed -i 1d server.key", 1},
		{"lockctl keygen | cat - server.key >new; mv new server.key", 2},
		{"sed -i 2d server.key", 1},
	} {
		d.expect(0, "^$", step.script+"; "+deriveKeys)
		for i, n := range f.Nodes {
			hangUpOn(t, n)
			load.goesOn()
			if i == 0 && step.keys == 2 {
				testwait.Within(t, time.Minute, "lockctl members to show the rotation", func() error {
					if out := d.expect(0, "KEYS", "lockctl members"); !strings.Contains(out, ": 1 of 4 nodes have it") {
						return errors.New(out)
					}
					return nil
				})
			}
		}
		awaitMembers(t, f, func(m api.Member) bool { return len(m.Keys) == step.keys })
	}
	load.finish()
	d.expect(69, "not trusted", "IPCLOCKER_KEY_FILE=first.key lockersh --lock x true")
	d.expect(1, "which this node does not have", "lockctl --token-file first.token transfer")

	must(t, syscall.Kill(must1(strconv.Atoi(strings.TrimSpace(shell)))(t), syscall.SIGKILL))
	must(t, job.Process.Kill())
	_ = job.Wait() // the error only says that it was killed
	d.expect(busyCode, "", "lockersh --timeout 1 --lock job true")
	d.expect(0, "", ": >end; lockersh --lock job true")
}

// TestRunningClusterGetsItsFirstKey makes two rounds of restarts under load.
func TestRunningClusterGetsItsFirstKey(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := start(t, farm.Options{Servers: 3, Agents: 1})
	load := startTraffic(t, f, "")
	for _, insecure := range []bool{true, false} {
		for i, n := range f.Nodes {
			must1(n.Terminate(load.ctx))(t)
			n.SetAccess("--key-file", d.path([]string{"server.key", "agent.key"}[i/3]), fmt.Sprint("--insecure=", insecure))
			must(t, n.Start())
			ready(t, f)
			awaitMembers(t, f, func(api.Member) bool { return true })
			load.goesOn()
		}
		awaitMembers(t, f, func(m api.Member) bool { return len(m.Keys) == 1 && m.Insecure == insecure })
	}
	load.finish()

	n := f.Nodes[3]
	must1(n.Terminate(load.ctx))(t)
	n.SetAccess()
	must(t, n.Start())
	testwait.Within(t, time.Minute, "the refusal of a node without a key", func() error {
		if log := n.Log(); refusals(t, f.Nodes[0], "gossip") == 0 || !strings.Contains(log, "have another key") || n.Ready(load.ctx) == nil {
			return errors.New(log)
		}
		return nil
	})
}

// capture records the packets of the loopback interface (packet(7)).
type capture struct {
	mu      sync.Mutex
	packets [][]byte // each begins with its IPv4 header
}

func startCapture(t *testing.T) *capture {
	const ipv4 = unix.ETH_P_IP>>8 | unix.ETH_P_IP&0xff<<8 // in network byte order
	fd := must1(unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, ipv4))(t)
	must(t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20))
	file, c := os.NewFile(uintptr(fd), "capture"), &capture{}
	var reader sync.WaitGroup
	reader.Go(func() {
		for b := make([]byte, 128<<10); ; {
			n, err := file.Read(b)
			if err != nil {
				return
			}
			c.mu.Lock()
			c.packets = append(c.packets, bytes.Clone(b[:n]))
			c.mu.Unlock()
		}
	})
	t.Cleanup(func() { file.Close(); reader.Wait() })
	return c
}

func (c *capture) all() [][]byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.packets
}

func (c *capture) has(text string) bool {
	return slices.ContainsFunc(c.all(), func(p []byte) bool { return bytes.Contains(p, []byte(text)) })
}

// TestTrafficShowsNoLockNameAndReplayChangesNothing records all packets of a busy cluster. Then
// it sends the recorded gossip again. That gossip includes the news that an earlier holder of a
// lock has died, and that a server has left.
func TestTrafficShowsNoLockNameAndReplayChangesNothing(t *testing.T) {
	t.Parallel()
	if !inside(t, unix.CLONE_NEWNET) {
		return
	}
	program(t, "ip", "link", "set", "lo", "up")
	wire, d := startCapture(t), newDesk(t)
	f := d.start(farm.Options{Servers: 3, Agents: 1})
	d.env = append(d.env, "IPCLOCKER_KEY_FILE="+d.path("client.key"))
	d.expect(128+int(syscall.SIGKILL), "", `lockersh --lock secret-kept 'kill -9 $PPID $$'`)
	load := startTraffic(t, f, d.path("client.key"))
	d.expect(0, "secret-kept", "lockctl --key-file client.key locks; lockersh --locklist")
	must1(f.Nodes[2].Terminate(load.ctx))(t)
	must(t, f.Nodes[2].Start())
	ready(t, f)
	awaitMembers(t, f, func(api.Member) bool { return true })
	load.goesOn()

	type state struct {
		servers []string
		fence   uint64
	}
	look := func() (s state) {
		ready(t, f)
		for _, v := range must1(f.Nodes[0].Status(load.ctx))(t).Servers {
			s.servers = append(s.servers, fmt.Sprint(v.ID, v.Addr, v.Voter))
		}
		s.fence = must1(load.incumbent.Table(load.ctx))(t).Holds[0].Fence
		return s
	}
	load.stop()
	before, replayed := look(), 0
	for _, p := range wire.all() {
		header := int(p[0]&0xf) * 4
		to := net.JoinHostPort(net.IP(p[16:20]).String(), fmt.Sprint(binary.BigEndian.Uint16(p[header+2:])))
		if p[9] == unix.IPPROTO_UDP && slices.ContainsFunc(f.Nodes, func(n *farm.Node) bool { return n.Gossip() == to }) {
			conn := must1(net.Dial("udp", to))(t)
			must1(conn.Write(p[header+8:]))(t)
			must(t, conn.Close())
			replayed++
		}
	}
	// Send each node an invalid datagram after the replay. A node decrypts datagrams in order, so
	// its refusal shows that it has read the whole replay. memberlist acts on the replayed messages
	// a moment later.
	for _, n := range f.Nodes {
		counted, conn := refusals(t, n, "gossip"), must1(net.Dial("udp", n.Gossip()))(t)
		testwait.Within(t, time.Minute, "the end of the replay", func() error {
			if _, err := conn.Write([]byte("end")); err != nil || refusals(t, n, "gossip") == counted {
				return fmt.Errorf("nothing is refused: %v", err)
			}
			return nil
		})
		must(t, conn.Close())
	}
	awaitMembers(t, f, func(api.Member) bool { return true })
	if after := look(); replayed < 10 || !slices.Equal(after.servers, before.servers) || after.fence != before.fence {
		t.Errorf("after %d replayed datagrams: got %+v, want %+v", replayed, after, before)
	}
	load.finish()

	// Check that the capture can find a lock name at all. A client without a key sends the name
	// unencrypted.
	d.expect(0, "", "IPCLOCKER_KEY_FILE= lockersh --lock public-name true")
	testwait.Within(t, time.Minute, "the capture to have a name", func() error {
		if !wire.has("public-name") {
			return errors.New("it has none")
		}
		return nil
	})
	if wire.has("secret-") || wire.has("incumbent") {
		t.Errorf("one of %d packets has the name of a lock or of an owner", len(wire.all()))
	}
}

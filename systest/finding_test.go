package systest

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/systest/farm"
)

// stdioClients hold $LOCK until their input ends.
var stdioClients = map[string]string{
	"go":     `gostdio`,
	"python": `env PYTHONPATH="$SOURCE" "$PYTHON" -B "$SOURCE/../../systest/testdata/holders/stdio.py"`,
	"stdio":  `lockersh --stdio --lock $LOCK ${LEASE:+--lease $LEASE}`,
}

var buildGoStdio = sync.OnceValue(func() error { return testenv.Build(filepath.Dir(lockerd), "./testdata/holders/gostdio") })

// stdioClient is a running program of stdioClients.
type stdioClient struct {
	*shellRun
	input io.Closer
}

func (d *desk) startStdioClient(name, variables, command string) stdioClient {
	r := d.shell().script(fmt.Sprintf("export %s; exec %s", variables, command))
	r.title = name
	input := must1(r.StdinPipe())(d.t)
	return stdioClient{r.start(), input}
}

// startProxy returns the address of a proxy. relay serves one connection, and starts its goroutines in all.
func startProxy(t *testing.T, target string, relay func(front, back net.Conn, all *sync.WaitGroup)) string {
	ln := must1(net.Listen("tcp", "127.0.0.1:0"))(t)
	var all sync.WaitGroup
	t.Cleanup(func() { _ = ln.Close(); all.Wait() })
	serve := func(front net.Conn) {
		defer front.Close()
		back, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		defer back.Close()
		relay(front, back, &all)
	}
	all.Go(func() {
		for {
			front, err := ln.Accept()
			if err != nil {
				return
			}
			all.Go(func() { serve(front) })
		}
	})
	return ln.Addr().String()
}

// idleProxy returns the address of a proxy that ends each connection after this time without data.
func idleProxy(t *testing.T, target string, idle time.Duration) string {
	return startProxy(t, target, func(front, back net.Conn, all *sync.WaitGroup) {
		end := func() { _, _ = front.Close(), back.Close() }
		timer := time.AfterFunc(idle, end)
		pass := func(to, from net.Conn) {
			defer end()
			for b := make([]byte, 4096); ; {
				n, err := from.Read(b)
				if err != nil {
					return
				}
				timer.Reset(idle)
				_, _ = to.Write(b[:n]) // after an error, the other direction ends
			}
		}
		all.Go(func() { pass(back, front) })
		pass(front, back)
	})
}

// Each client has a holder and a waiter at the first server when an event hits them. A rival waits behind
// them, at a server that stays.
func TestClientsKeepHoldAndPlaceThroughEvents(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	must(t, buildGoStdio())
	const lease = 12 * time.Second
	first := func(_ *testing.T, f *farm.Farm) string { return f.Nodes[0].Client() }
	two := func(_ *testing.T, f *farm.Farm) string { return f.Nodes[0].Client() + "," + f.Nodes[1].Client() }
	proxy := func(t *testing.T, f *farm.Farm) string { return idleProxy(t, f.Nodes[0].Client(), 5*time.Second) }
	for _, c := range []struct {
		event   string
		leased  bool
		servers func(*testing.T, *farm.Farm) string
		happen  func(*desk, *farm.Farm)
	}{
		{"ServersMove", true, first, func(d *desk, f *farm.Farm) {
			for _, n := range f.Nodes[:2] {
				d.expect(0, "Removed", "lockctl --admin "+f.Nodes[2].Admin()+" remove "+n.Name)
				must1(n.AwaitExit(limited(d.t, time.Minute)))(d.t)
			}
		}},
		{"OnlyListedServerStops", true, first, func(d *desk, f *farm.Farm) { must1(f.Nodes[0].Terminate(limited(d.t, time.Minute)))(d.t) }},
		{"OnlyListedServerCrashes", false, first, func(d *desk, f *farm.Farm) { f.Nodes[0].Kill(); must(d.t, f.Nodes[0].Start()) }},
		{"OneOfTwoDies", true, two, func(_ *desk, f *farm.Farm) { f.Nodes[0].Kill() }},
		{"ProxyDropsIdleConnections", false, proxy, func(*desk, *farm.Farm) {}},
	} {
		t.Run(c.event, func(t *testing.T) {
			t.Parallel()
			d, f := pythonDesk(t, "socket"), start(t, farm.Options{Servers: 3})
			d.use(f.Nodes[2])
			variables := "IPCLOCKER_HOST=" + c.servers(t, f)
			if c.leased {
				variables += fmt.Sprint(" LEASE=", lease.Seconds())
			}
			var queues [][]stdioClient
			for name, command := range stdioClients {
				holder := d.startStdioClient(name+"-holder", variables+" LOCK="+name, command)
				holder.shows("granted")
				waiter := d.startStdioClient(name+"-waiter", variables+" LOCK="+name, command)
				d.eventually(`"waiters":\s*\[\s*\{`, "lockctl locks --json "+name)
				rival := d.startStdioClient(name+"-rival", "LOCK="+name, stdioClients["stdio"])
				rival.shows("waiting")
				queues = append(queues, []stdioClient{holder, waiter, rival})
			}
			c.happen(d, f)
			time.Sleep(lease) // only a holder that has found a server outlasts it
			for _, queue := range queues {
				for _, client := range queue {
					client.shows("granted")
					must(t, client.input.Close())
					client.shows(`"granted".*\n\{"event":"released"\}`)
				}
			}
		})
	}
}

func TestClientsNameALostMajority(t *testing.T) {
	t.Parallel()
	d, f := pythonDesk(t, "socket"), start(t, farm.Options{Servers: 3})
	d.use(f.Nodes[0])
	f.Nodes[1].Kill()
	d.eventually("is not reachable(?s:.*)Ready +yes", "lockctl status")
	d.expect(0, "NOT HEALTHY", "lockctl status")
	d.expect(1, "NOT HEALTHY", "lockctl status --check")
	d.expect(1, `"problems"`, "lockctl status --check --json")
	f.Nodes[2].Kill()
	must(t, os.WriteFile(d.path("client.toml"), fmt.Appendf(nil, "servers = [%q, %q]\n", d.path("sock"), f.Nodes[0].Client()), 0o600))
	const (
		setUp = `unset IPCLOCKER_HOST; export LOCKERD_CLIENT_CONFIG=client.toml PYTHONPATH="$SOURCE"; `
		want  = "connection refused.*majority.*lockctl status"
	)
	d.eventually(want, setUp+"lockersh --lock a --try true")
	d.eventually(want, setUp+"rm -f in; mkfifo in; lockersh --lock a --try --stdio <>in")
	d.expect(1, want, setUp+`"$PYTHON" -B -c 'import lockerd; lockerd.Lock("a", timeout=1).acquire()'`)
}

// followsAndDies ends without a release, when it has a tie to a server that it was not configured with.
const followsAndDies = `
import lockerd, os, sys, time
with lockerd.Lock("db", servers=sys.argv[1]):
    while not any(link.whole and link.address not in f.cluster.servers for f in lockerd._families for link in f._all_links()):
        time.sleep(0.1)
    time.sleep(1)
    os._exit(0)
`

func TestPythonOnADeskFreesItsLockAfterTheServersHaveMoved(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 3, Bare: 1, Init: true, Args: shortHangups})
	ctx := limited(t, 2*time.Minute)
	c := testhost.AsUser(ctx, `cd "$(mktemp -d)"; cat >lockerd.py; exec python3 -c '`+followsAndDies+`' `+f.Nodes[0].Client())
	c.Stdin = strings.NewReader(string(must1(os.ReadFile("../client/python/lockerd.py"))(t)))
	ended := make(chan error, 1)
	go func() { ended <- f.Bare[0].Run(c) }()
	server := f.Nodes[2].Machine
	must(t, server.Run(testhost.AsRoot(ctx, `until lockctl why db | grep -q 'held by'; do sleep 0.2; done; lockctl remove $1`, f.Nodes[0].Name)))
	must(t, <-ended)
	must(t, server.Run(testhost.AsUser(ctx, "lockersh --lock db --timeout 60 true")))
}

package cluster

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the measurements of what a lock costs.

// BenchmarkPairs measures a lock and its release through the nodes' Go interface. It includes
// the log, the disk and the connections between the nodes, but no lock clients and no client
// connections.
func BenchmarkPairs(b *testing.B) {
	for _, servers := range []int{1, 3} {
		f := newFarm(b, servers)
		f.leader()
		for _, clients := range []int{1, 16, 256} {
			b.Run(fmt.Sprintf("servers=%d/clients=%d", servers, clients), func(b *testing.B) {
				f.pairs(b, clients)
			})
		}
	}
}

func (f *farm) pairs(b *testing.B, clients int) {
	ctx := context.Background()
	var left atomic.Int64
	left.Store(int64(b.N))
	var wg sync.WaitGroup
	b.ResetTimer()
	for i := range clients {
		n := f.nodes[i%len(f.nodes)]
		owner := fmt.Sprintf("owner%d", i)
		acquire := schema.Acquire{Owner: owner, Locks: []string{"lock-of-" + owner}, Block: true}
		wg.Go(func() {
			for left.Add(-1) >= 0 {
				c, res, err := n.Acquire(ctx, acquire, func(schema.Event) {})
				if err != nil || res.Code != schema.Granted {
					b.Errorf("acquire: got %+v, %v; want granted", res, err)
					return
				}
				c.Forget()
				if res, err = n.Submit(ctx, schema.Release{Owner: owner, Fence: res.Fence}); err != nil || res.Code != schema.Done {
					b.Errorf("release: got %+v, %v; want done", res, err)
					return
				}
			}
		})
	}
	wg.Wait()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "pairs/s")
}

// BenchmarkClients runs the whole path of a request, from Go clients to three servers. One iteration is
// a second.
func BenchmarkClients(b *testing.B) {
	var addrs []string
	newFarm(b, 3, func(c *Config) {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		must(b, err)
		addrs, c.Clients = append(addrs, ln.Addr().String()), []net.Listener{ln}
	}).leader()
	clients := make([]loadgen.Locker, 256)
	for i := range clients {
		name := fmt.Sprint("client-", i)
		l, err := locker.New(locker.Options{Hosts: []string{addrs[i%len(addrs)]}, User: name, Locks: []string{name}, Autounlock: true})
		must(b, err)
		defer l.Close()
		clients[i] = l
	}
	pairs := 0
	for b.Loop() {
		times, err := loadgen.Pairs(b.Context(), clients, 0, time.Second)
		must(b, err)
		pairs += len(times)
	}
	b.ReportMetric(float64(pairs)/float64(b.N), "pairs/s")
}

// BenchmarkWire measures a lock and its release by a client over a socket, on one server. With
// fake=true the node behind it is a fake, so only the line protocol and the sockets are
// measured.
func BenchmarkWire(b *testing.B) {
	for _, fake := range []bool{true, false} {
		b.Run(fmt.Sprintf("fake=%v", fake), func(b *testing.B) {
			var node clientport.Node
			if fake {
				node = nodetest.New(b)
			} else {
				f := newFarm(b, 1)
				f.leader()
				node = nodeForSessions{f.nodes[0]}
			}
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			must(b, err)
			s := clientport.Start(node, []net.Listener{ln}, clientport.Config{Logger: testLogger("n")})
			b.Cleanup(s.Close)
			b.Run("pipelined", func(b *testing.B) {
				c := nodetest.DialTest(b, ln.Addr())
				c.SetDeadline(time.Time{})
				b.ResetTimer()
				go io.WriteString(c, "user U\nlocks A\nblock 1\n"+strings.Repeat("LOCK\nUNLOCK\n", b.N)+"EOF\n")
				n, err := io.Copy(io.Discard, bufio.NewReader(c))
				if want := int64(b.N) * int64(len("owner U\nlocked 1\nlockname A\n\n\nowner \nlocked 0\n\n\n")); n != want || err != nil {
					b.Fatalf("got %d bytes, want %d; %v", n, want, err)
				}
				b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "pairs/s")
			})
			b.Run("connections", func(b *testing.B) {
				for b.Loop() {
					for _, verb := range []string{"LOCK", "UNLOCK"} {
						c, err := net.Dial("tcp", ln.Addr().String())
						must(b, err)
						io.WriteString(c, "user U\nlocks A\nblock 1\ntimeout 600\n"+verb+"\n\nEOF\n\n")
						io.Copy(io.Discard, c)
						c.Close()
					}
				}
				b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "pairs/s")
			})
		})
	}
}

// TestCostOfAPair limits what a lock and its release cost, in units that do not depend on the
// speed of the machine. The figures are for the client and a cluster of one server together.
func TestCostOfAPair(t *testing.T) {
	testenv.Slow(t)
	if testenv.Race {
		t.Skip("the race detector allocates memory of its own")
	}
	// With one processor, the server answers each request before the next client runs, so nothing is batched.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	var addr string
	newFarm(t, 1, func(c *Config) {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		addr, c.Clients = ln.Addr().String(), []net.Listener{ln}
	}).leader()
	for _, c := range []struct {
		clients       int
		allocs, calls float64 // upper limits for one lock and its release
	}{
		{1, 180, 20},
		{64, 80, 3},
	} {
		t.Run(fmt.Sprint("clients=", c.clients), func(t *testing.T) {
			lockers := make([]*locker.Locker, c.clients)
			for i := range lockers {
				l, err := locker.New(locker.Options{Hosts: []string{addr}, User: fmt.Sprint("u", i), Locks: []string{fmt.Sprint("l", i)}})
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
				lockers[i] = l
			}
			const pairs = 200 // of each client
			run := func(n int) {
				var wg sync.WaitGroup
				for _, l := range lockers {
					wg.Go(func() {
						for range n {
							if err := l.Lock(t.Context()); err != nil {
								t.Errorf("lock: %v", err)
							}
							if err := l.Unlock(t.Context()); err != nil {
								t.Errorf("unlock: %v", err)
							}
						}
					})
				}
				wg.Wait()
			}
			run(5) // opens the connections
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			callsBefore := ioCalls(t)
			run(pairs)
			calls := ioCalls(t) - callsBefore
			runtime.ReadMemStats(&after)
			all := float64(pairs * c.clients)
			allocs, each := float64(after.Mallocs-before.Mallocs)/all, float64(calls)/all
			t.Logf("a pair takes %.0f allocations, %.0f bytes and %.1f reads and writes", allocs, float64(after.TotalAlloc-before.TotalAlloc)/all, each)
			if allocs > c.allocs || each > c.calls {
				t.Errorf("want at most %.0f allocations, and %.1f reads and writes", c.allocs, c.calls)
			}
		})
	}
}

// ioCalls returns how many calls of read(2) and write(2), and of their variants, this process
// has made (proc_pid_io(5)).
func ioCalls(t *testing.T) (n uint64) {
	t.Helper()
	b, err := os.ReadFile("/proc/self/io")
	if err != nil {
		t.Skipf("this kernel does not count the reads and writes of a process: %v", err)
	}
	for line := range bytes.Lines(b) {
		var name string
		var v uint64
		if _, err := fmt.Sscan(string(line), &name, &v); err == nil && (name == "syscr:" || name == "syscw:") {
			n += v
		}
	}
	return n
}

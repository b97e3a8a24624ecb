package cluster

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"runtime"
	"sync"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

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
			lockers := make([]*client.Locker, c.clients)
			for i := range lockers {
				l, err := client.New(client.Options{Hosts: []string{addr}, User: fmt.Sprint("u", i), Locks: []string{fmt.Sprint("l", i)}})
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

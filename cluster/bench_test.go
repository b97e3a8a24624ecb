package cluster

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/loadgen"
)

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
		l, err := client.New(client.Options{Hosts: []string{addrs[i%len(addrs)]}, User: name, Locks: []string{name}, Autounlock: true})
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

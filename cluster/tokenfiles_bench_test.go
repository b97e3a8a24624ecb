package cluster

import (
	"context"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// BenchmarkGrantByCredentials measures a grant and its release over TLS, while the table lists 10,000 token files.
// The figures include the client and the server. With "new", each grant has a connection of its own, as with lockersh.
func BenchmarkGrantByCredentials(b *testing.B) {
	key := keys.New()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	nodetest.Must(b, err)
	n := newFarm(b, 1, func(c *Config) {
		c.Access.KeyFile, c.Clients = keystest.File(b, keys.Server, key), []net.Listener{ln}
	}).leader()
	end := time.Now().Add(time.Hour)
	token, file := keystest.TokenFile(b, "client", "ann", end, key)
	var listing sync.WaitGroup
	for first := range uint64(100) {
		listing.Go(func() {
			for i := first; i < 10_000; i += 100 {
				_, _ = n.Submit(b.Context(), schema.ListToken{ID: uint64(token.ID) ^ i, Name: "ann", Role: "client", Key: key.ID(), Expires: uint64(end.Unix())})
			}
		})
	}
	listing.Wait()
	if files, err := n.access.TokenFiles(b.Context()); len(files) != 10_000 {
		b.Fatalf("got %d files, %v", len(files), err)
	}
	for _, c := range []struct {
		name  string
		files keys.Files
	}{{"key", keys.Files{Keys: keystest.File(b, keys.Client, key)}}, {"file", file}} {
		creds, err := keys.Load(c.files, keys.Identity{Name: "ann"})
		nodetest.Must(b, err)
		options := locker.Options{Locks: []string{"x"}, Dial: func(ctx context.Context) (net.Conn, error) {
			raw, err := net.Dial("tcp", ln.Addr().String())
			if err != nil {
				return nil, err
			}
			return creds.Connect(ctx, raw, keys.Agent)
		}}
		for _, connection := range []string{"kept", "new"} {
			b.Run("connection="+connection+"/"+c.name, func(b *testing.B) { grants(b, options, connection == "new") })
		}
	}
}

func grants(b *testing.B, o locker.Options, reconnect bool) {
	cpuTime := func() int64 {
		var u syscall.Rusage
		nodetest.Must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return u.Utime.Nano() + u.Stime.Nano()
	}
	b.ReportAllocs()
	l, err := locker.New(o)
	began := cpuTime()
	for b.Loop() {
		nodetest.Must(b, err)
		nodetest.Must(b, l.Lock(b.Context()))
		nodetest.Must(b, l.Unlock(b.Context()))
		if reconnect {
			nodetest.Must(b, l.Close())
			l, err = locker.New(o)
		}
	}
	b.ReportMetric(float64(cpuTime()-began)/float64(b.N), "cpu-ns/op")
	nodetest.Must(b, l.Close())
}

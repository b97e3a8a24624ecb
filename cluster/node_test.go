package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// farm is a cluster of nodes that use real sockets and real disks.
type farm struct {
	t     testing.TB
	confs []Config
	nodes []*Node
}

// newFarm starts servers that find each other by gossip. They ask no pidstatd, unless a
// function in the parameter configure changes that.
func newFarm(t testing.TB, servers int, configure ...func(*Config)) *farm {
	t.Helper()
	f := &farm{t: t}
	var join []string
	for i := range servers {
		dir := filepath.Join(t.TempDir(), fmt.Sprint(i))
		gossip := testenv.FreeAddress(t)
		join = append(join, gossip)
		f.confs = append(f.confs, Config{
			Name: fmt.Sprintf("n%d", i+1), Version: "test", DataDir: dir, BootstrapExpect: servers,
			Gossip: gossip, Processes: OpenKernel, PidstatPort: -1, Logger: testLogger(fmt.Sprintf("n%d", i+1)),
		})
	}
	for i := range f.confs {
		if servers > 1 {
			f.confs[i].Join = join
		}
		for _, change := range configure {
			change(&f.confs[i])
		}
		f.nodes = append(f.nodes, nil)
		f.start(i)
	}
	t.Cleanup(func() {
		for _, n := range f.nodes {
			if err := n.Close(context.Background()); err != nil {
				t.Errorf("close %s: %v", n.Name(), err)
			}
		}
	})
	return f
}

func (f *farm) start(i int) *Node {
	f.t.Helper()
	addr := testenv.FreeAddress(f.t)
	if f.nodes[i] != nil {
		addr = f.nodes[i].self.addr
	}
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		f.t.Fatal(err)
	}
	conf := f.confs[i]
	conf.PeerListener = ln
	n, err := Open(context.Background(), conf)
	if err != nil {
		f.t.Fatal(err)
	}
	f.nodes[i] = n
	return n
}

func (f *farm) leader() *Node {
	f.t.Helper()
	return f.leaderOf(f.nodes)
}

// leaderOf waits until one of the nodes leads and all of them have a route to a leader. It returns
// the leader. The routes matter after a slow start: a node that has used up its NoLeaderGrace fails
// requests at once until it has heard of the leader.
func (f *farm) leaderOf(nodes []*Node) *Node {
	f.t.Helper()
	deadline := time.Now().Add(20 * time.Second)
	for time.Now().Before(deadline) {
		leader := slices.IndexFunc(nodes, func(n *Node) bool { return n.router.leading.Load() != nil })
		if leader >= 0 && !slices.ContainsFunc(nodes, func(n *Node) bool { return n.pending.Leaderless() > 0 }) {
			return nodes[leader]
		}
		time.Sleep(5 * time.Millisecond)
	}
	f.t.Fatal("after 20 s, no node leads, or some node has no route to a leader")
	return nil
}

func TestLocksSurviveARestart(t *testing.T) {
	f := newFarm(t, 1)
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	n := f.nodes[0]
	_, held, err := n.Acquire(ctx, schema.Acquire{Owner: "amy", Locks: []string{"a"}}, func(schema.Event) {})
	if err != nil || held.Code != schema.Granted {
		t.Fatalf("got %+v, %v; want granted", held, err)
	}
	if err := n.Close(ctx); err != nil {
		t.Fatal(err)
	}
	n = f.start(0)
	res, err := n.Status(ctx, "amy", []string{"a"})
	if err != nil || res.Code != schema.Granted || res.Fence != held.Fence {
		t.Fatalf("after the restart: got %+v, %v; want fence %d", res, err, held.Fence)
	}
	if _, res, err = n.Acquire(ctx, schema.Acquire{Owner: "bob", Locks: []string{"a"}}, func(schema.Event) {}); err != nil || res.Code != schema.Busy || res.Owner != "amy" {
		t.Fatalf("bob: got %+v, %v; want busy, held by amy", res, err)
	}
}

func TestThreeNodesBootstrapOneCluster(t *testing.T) {
	f := newFarm(t, 3)
	leader := f.leader()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	for _, n := range f.nodes {
		_, res, err := n.Acquire(ctx, schema.Acquire{Owner: n.Name(), Locks: []string{"lock-" + n.Name()}}, func(schema.Event) {})
		if err != nil || res.Code != schema.Granted {
			t.Fatalf("%s: got %+v, %v; want granted", n.Name(), res, err)
		}
	}
	for _, n := range f.nodes {
		table, err := n.Table(ctx, false)
		if err != nil || len(table.Holds) != 3 {
			t.Fatalf("%s: got %d holds, %v; want 3", n.Name(), len(table.Holds), err)
		}
		if c := n.self.clusterID(); c == "" || c != leader.self.clusterID() {
			t.Errorf("%s is in cluster %q, the leader in %q", n.Name(), c, leader.self.clusterID())
		}
	}
}

// TestPairsFormOneCluster starts four servers in two pairs. n1 and n2 start first, and find only
// each other. n3 and n4 know only each other's addresses. So n1 and n2 must go on looking,
// because only all four together may form the cluster.
func TestPairsFormOneCluster(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 4, func(c *Config) {
		if c.Name > "n2" {
			c.Join = c.Join[2:]
		}
	})
	leader := f.leader()
	for _, n := range f.nodes {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if err := n.Ready(ctx); err != nil || n.self.clusterID() != leader.self.clusterID() {
			t.Errorf("%s is in cluster %q, the leader in %q: %v", n.Name(), n.self.clusterID(), leader.self.clusterID(), err)
		}
	}
}

func TestForeignAndDamagedDataDirectoriesAreRefused(t *testing.T) {
	tests := []struct {
		name    string
		prepare func(dir string) error
		want    string
	}{
		{"files of another program", func(dir string) error {
			return os.WriteFile(filepath.Join(dir, "mail"), nil, 0o600)
		}, "is not a lockerd data directory"},
		{"damaged identity", func(dir string) error {
			return os.WriteFile(filepath.Join(dir, datadir.IdentityFile), []byte("{"), 0o600)
		}, "is damaged"},
		{"newer identity", func(dir string) error {
			return os.WriteFile(filepath.Join(dir, datadir.IdentityFile), []byte(`{"version":99,"id":"x"}`), 0o600)
		}, "upgrade this node"},
		{"older identity", func(dir string) error {
			return os.WriteFile(filepath.Join(dir, datadir.IdentityFile), []byte(`{"version":1,"id":"x"}`), 0o600)
		}, "written by an older lockerd"},
		{"damaged log", func(dir string) error {
			return errors.Join(
				os.WriteFile(filepath.Join(dir, datadir.IdentityFile), []byte(`{"version":3,"id":"x"}`), 0o600),
				os.WriteFile(filepath.Join(dir, raftstore.LogFile), []byte(strings.Repeat("garbage ", 4096)), 0o600))
		}, "is damaged"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			if err := tt.prepare(dir); err != nil {
				t.Fatal(err)
			}
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			n, err := Open(context.Background(), Config{Name: "n", DataDir: dir, PeerListener: ln, Logger: testLogger("n")})
			if err == nil {
				_ = n.Close(context.Background())
				t.Fatal("the node started, want an error")
			}
			if !strings.Contains(err.Error(), tt.want) || strings.Contains(err.Error(), "\n") {
				t.Errorf("got error %q, want one line with %q", err, tt.want)
			}
		})
	}
}

func TestADataDirectoryHasOneNode(t *testing.T) {
	f := newFarm(t, 1)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_, err = Open(context.Background(), Config{Name: "n", DataDir: f.confs[0].DataDir, PeerListener: ln, Logger: testLogger("n")})
	if err == nil || !strings.Contains(err.Error(), "in use by another lockerd") {
		t.Fatalf("got error %v, want in use by another lockerd", err)
	}
}

// TestDamagedLogIsOpenedOrRefused truncates a node's log at many places, and overwrites many
// of its pages. Each time, the log is either opened, or refused with an error of one line. The
// node never crashes.
func TestDamagedLogIsOpenedOrRefused(t *testing.T) {
	f := newFarm(t, 1, func(c *Config) { c.LogStore = LogStoreBolt }) // the other log store, segments, has such tests in package raftstore
	f.leader()
	if err := f.nodes[0].Close(context.Background()); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(f.confs[0].DataDir, raftstore.LogFile)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var damaged [][]byte
	for size := len(whole) - 4096; size > 0; size -= 8192 {
		damaged = append(damaged, whole[:size])
	}
	for at := 0; at < min(len(whole), 16*4096); at += 4096 {
		b := slices.Clone(whole)
		copy(b[at:at+4096], bytes.Repeat([]byte{0xa5}, 4096))
		damaged = append(damaged, b)
	}
	refused := 0
	for i, b := range damaged {
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		s, closeStores, err := raftstore.Open(raftstore.Options{Dir: f.confs[0].DataDir, ID: "x", Log: testLogger("x"), Bolt: true, AllowSegments: func(bool) error { return nil }})
		if err != nil {
			refused++
			if strings.Contains(err.Error(), "\n") || !strings.Contains(err.Error(), "damaged") {
				t.Errorf("damage %d: got error %q, want one line with damaged", i, err)
			}
			continue
		}
		_ = s
		if err := closeStores(); err != nil {
			t.Error(err)
		}
	}
	if refused < 3 {
		t.Errorf("%d of %d damaged logs were refused, want at least 3", refused, len(damaged))
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	conf := f.confs[0]
	conf.PeerListener = ln
	if _, err := Open(context.Background(), conf); err == nil || !strings.Contains(err.Error(), "it is gone") {
		t.Errorf("without its log: got error %v, want one that says it is gone", err)
	}
	if err := os.WriteFile(path, whole, 0o600); err != nil {
		t.Fatal(err)
	}
	f.start(0) // with the undamaged log
}

// TestInvalidCommandNeverReachesTheLog submits commands that the decoder of the log would
// refuse. The node must refuse them before they are written. Otherwise every server would stop
// at that entry, at every start.
func TestInvalidCommandNeverReachesTheLog(t *testing.T) {
	f := newFarm(t, 1)
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	long := strings.Repeat("x", schema.MaxName+1)
	many := make([]string, schema.MaxLocks+1)
	for i := range many {
		many[i] = fmt.Sprint("l", i)
	}
	for _, c := range []schema.Command{
		schema.Release{Owner: "amy", Locks: []string{long}},
		schema.Release{Owner: "amy", Locks: many},
		schema.Break{Locks: []string{"a b"}, By: "amy"},
		schema.Acquire{Owner: "amy"},
		schema.Acquire{Owner: "amy", Locks: []string{"a", "a"}},
		schema.Acquire{Owner: strings.Repeat("y", 100_000), Locks: []string{"a"}},
	} {
		res, err := f.nodes[0].Submit(ctx, c)
		if err != nil || res.Code != schema.Refused || res.Reason == "" {
			t.Errorf("%.80v: got %+v, %v; want refused with a reason", c, res, err)
		}
	}
	if _, res, err := f.nodes[0].Acquire(ctx, schema.Acquire{Owner: "amy", Locks: []string{"a"}}, func(schema.Event) {}); err != nil || res.Code != schema.Granted {
		t.Fatalf("afterwards: got %+v, %v; want granted", res, err)
	}
	if err := f.nodes[0].Err(); err != nil {
		t.Fatal(err)
	}
}

// unopened returns a node that has all its parts, but no files, ports or goroutines.
func unopened(t *testing.T, cfg Config) *Node {
	if cfg.Logger == nil {
		cfg.Logger = testLogger(cfg.Name)
	}
	n := newNode(t.Context(), cfg, "host")
	t.Cleanup(func() { n.life.Stop(ErrClosed) })
	return n
}

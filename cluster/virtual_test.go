package cluster

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/pipenet"
)

// sim is a cluster of real nodes over an in-memory network. It runs in a testing/synctest
// bubble, so its time is virtual.
type sim struct {
	t     *testing.T
	net   *pipenet.Net
	peers []Server
	nodes map[string]*Node
	disks map[string]*raftstore.Stores
	at    map[string]string // by server id: the address, if it is not id:1

	configure func(*Config) // called for every node before it starts
}

func newSim(t *testing.T, servers int) *sim {
	s := &sim{t: t, net: pipenet.New(), nodes: make(map[string]*Node), disks: make(map[string]*raftstore.Stores), configure: func(*Config) {}}
	s.grow(servers)
	return s
}

// grow creates the servers of the cluster, and starts them.
func (s *sim) grow(servers int) {
	for i := range servers {
		id := fmt.Sprintf("n%d", i+1)
		s.peers = append(s.peers, Server{ID: id, Addr: id + ":1"})
		mem := raft.NewInmemStore()
		s.disks[id] = &raftstore.Stores{ID: id, Log: mem, Stable: mem, Snapshot: raft.NewInmemSnapshotStore()}
	}
	for _, p := range s.peers {
		s.start(p.ID)
	}
}

// addr returns the address of a node's peer port.
func (s *sim) addr(id string) string {
	if a := s.at[id]; a != "" {
		return a
	}
	return id + ":1"
}

// start starts a node, and lists it in s.nodes.
func (s *sim) start(id string) *Node {
	s.t.Helper()
	s.nodes[id] = s.launch(id)
	return s.nodes[id]
}

// launch starts a node, but does not list it in s.nodes.
func (s *sim) launch(id string) *Node {
	s.t.Helper()
	ln, err := s.net.Listen(s.addr(id))
	if err != nil {
		s.t.Fatal(err)
	}
	cfg := Config{
		Name: id, Version: "test", PeerListener: ln, Dial: s.net.Dialer(s.addr(id)),
		Servers: s.peers, Stores: s.disks[id], BootstrapExpect: len(s.peers), PidstatPort: -1, Logger: testLogger(id),
		NodeGrace: 10 * time.Second, // less than the default, so that the longest faults exceed it
	}
	s.configure(&cfg)
	n, err := Open(context.Background(), cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	return n
}

func (s *sim) close() {
	for _, n := range s.nodes {
		if err := n.Close(context.Background()); err != nil {
			s.t.Errorf("close %s: %v", n.Name(), err)
		}
	}
}

// leader waits until a node leads, and returns it.
func (s *sim) leader() *Node {
	for range 10_000 {
		for _, n := range s.nodes {
			if n.router.leading.Load() != nil {
				return n
			}
		}
		time.Sleep(time.Millisecond)
	}
	s.t.Fatal("no leader within 10 s")
	return nil
}

func testLogger(name string) hclog.Logger {
	level := hclog.Off
	if os.Getenv("LOCKERD_TEST_LOG") != "" {
		level = hclog.Debug
	}
	return hclog.New(&hclog.LoggerOptions{Name: name, Level: level, Output: os.Stderr})
}

func TestSimulatedClusterLocks(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		s.leader()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		var fence schema.Fence
		for _, n := range s.nodes {
			_, res, err := n.Acquire(ctx, schema.Acquire{Owner: n.Name(), Locks: []string{"a"}}, func(schema.Event) {})
			if err != nil || res.Code != schema.Granted || res.Fence <= fence {
				t.Fatalf("%s: got %+v, %v; want granted", n.Name(), res, err)
			}
			fence = res.Fence
			if res, err = n.Submit(ctx, schema.Release{Owner: n.Name(), Locks: []string{"a"}}); err != nil || res.Code != schema.Done {
				t.Fatalf("%s: got %+v, %v; want done", n.Name(), res, err)
			}
			if res, err = n.Status(ctx, n.Name(), []string{"a"}); err != nil || res.Code != schema.Done {
				t.Fatalf("%s: got %+v, %v; want done", n.Name(), res, err)
			}
		}
	})
}

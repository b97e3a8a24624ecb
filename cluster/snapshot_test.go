package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the tests of a server's snapshots.

// TestAServerThatWasSentASnapshotStartsAgain stops a server for so long that the other
// servers' logs no longer have all the entries that it missed. After its restart it gets a
// snapshot, which leaves a gap in its log. The server must drop the entries before the gap, and
// must still be able to start afterwards.
func TestAServerThatWasSentASnapshotStartsAgain(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 3)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	locks := 0
	lock := func(n *Node) {
		t.Helper()
		locks++
		_, res, err := n.Acquire(ctx, schema.Acquire{Owner: "amy", Locks: []string{fmt.Sprint("l", locks)}}, func(schema.Event) {})
		if err != nil || res.Code != schema.Granted {
			t.Fatalf("lock %d: got %+v, %v; want granted", locks, res, err)
		}
	}
	leader := f.leader()
	for range 5 {
		lock(leader)
	}
	down := 0
	for f.nodes[down] == leader {
		down++
	}
	if err := f.nodes[down].Close(ctx); err != nil {
		t.Fatal(err)
	}
	before := f.nodes[down].server.raft.LastIndex()
	for range 5 {
		lock(leader)
	}
	for i, n := range f.nodes {
		if i == down {
			continue
		}
		if err := n.server.replica.WaitFor(ctx, leader.server.replica.AppliedIndex()); err != nil {
			t.Fatal(err)
		}
		conf := n.server.raft.ReloadableConfig()
		conf.TrailingLogs = 1
		if err := n.server.raft.ReloadConfig(conf); err != nil {
			t.Fatal(err)
		}
		if err := n.server.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
	}
	// At the first start the server gets the snapshot. The later starts use the log that is
	// left.
	for round := range 3 {
		n := f.start(down)
		lock(f.leader())
		if err := n.server.replica.WaitFor(ctx, f.leader().server.replica.AppliedIndex()); err != nil {
			t.Fatalf("round %d: wait for the last entry: %v", round, err)
		}
		if table, err := n.Table(ctx, false); err != nil || len(table.Holds) != locks {
			t.Fatalf("round %d: got %d holds, want %d; %v", round, len(table.Holds), locks, err)
		}
		lock(f.leader()) // the server stores this new entry, and drops the old ones from its log
		for first := uint64(1); first <= before; time.Sleep(time.Millisecond) {
			var err error
			if first, err = n.server.entries.FirstIndex(); err != nil || ctx.Err() != nil {
				t.Fatalf("round %d: the log begins with entry %d, %v; want a later one than entry %d", round, first, err, before)
			}
		}
		if err := n.Close(ctx); err != nil {
			t.Fatal(err)
		}
	}
	f.start(down)
}

// slowSnapshots stands for a large table: each part of a snapshot takes most of the time for a stop.
type slowSnapshots struct{ raft.SnapshotStore }

func (s slowSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, trans)
	return slowSink{sink}, err
}

type slowSink struct{ raft.SnapshotSink }

func (s slowSink) Write(b []byte) (int, error) {
	time.Sleep(closeTimeout * 3 / 4)
	return s.SnapshotSink.Write(b)
}

func TestSimulatedStopDoesNotWaitForASnapshot(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		defer s.close()
		s.configure = func(c *Config) { c.Stores.Snapshot = slowSnapshots{c.Stores.Snapshot} }
		s.grow(1)
		n := s.leader()
		s.mustAcquire(n, schema.Acquire{Owner: "ann", Locks: []string{"a"}}, schema.Granted, func(schema.Event) {})
		n.server.diskWatch.LogWritten(int(n.cfg.SnapshotBytes))
		time.Sleep(time.Second)
	})
}

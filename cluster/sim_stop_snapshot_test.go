package cluster

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/fsm/schema"
)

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

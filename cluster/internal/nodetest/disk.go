package nodetest

import (
	"bytes"
	"fmt"
	"io"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/raftstore"
)

// simSnapshots keeps the last complete snapshot in memory. Like the store on a real disk, it
// lists only complete snapshots. Raft's own in-memory store would list an unfinished snapshot
// after a crash.
type simSnapshots struct {
	mu   sync.Mutex
	meta *raft.SnapshotMeta
	data []byte
}

type simSink struct {
	store *simSnapshots
	meta  raft.SnapshotMeta
	buf   bytes.Buffer
}

// NewStores returns the disk of a simulated server. It outlasts the node that uses it.
func NewStores(id string) *raftstore.Stores {
	mem := raft.NewInmemStore()
	return &raftstore.Stores{ID: id, Log: mem, Stable: mem, Snapshot: &simSnapshots{}}
}

func (s *simSnapshots) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	return &simSink{store: s, meta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprintf("%d-%d", term, index), Index: index, Term: term,
		Configuration: c, ConfigurationIndex: at,
	}}, nil
}

func (s *simSnapshots) List() ([]*raft.SnapshotMeta, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.meta == nil {
		return nil, nil
	}
	meta := *s.meta
	return []*raft.SnapshotMeta{&meta}, nil
}

func (s *simSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.meta == nil || s.meta.ID != id {
		return nil, nil, fmt.Errorf("no snapshot %s", id)
	}
	meta := *s.meta
	return &meta, io.NopCloser(bytes.NewReader(s.data)), nil
}

func (k *simSink) Write(b []byte) (int, error) { return k.buf.Write(b) }
func (k *simSink) ID() string                  { return k.meta.ID }
func (k *simSink) Cancel() error               { return nil }

func (k *simSink) Close() error {
	k.store.mu.Lock()
	defer k.store.mu.Unlock()
	k.meta.Size = int64(k.buf.Len())
	k.store.meta, k.store.data = &k.meta, k.buf.Bytes()
	return nil
}

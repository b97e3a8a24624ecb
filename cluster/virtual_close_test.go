package cluster

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/reads"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/pipenet"
)

// stallingLog is a log whose writers can be made to wait.
type stallingLog struct {
	raft.LogStore
	mu      sync.Mutex
	stalled chan struct{} // writers wait until it is closed; nil if they do not wait
}

func (l *stallingLog) stall() (resume func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stalled = make(chan struct{})
	return sync.OnceFunc(func() { close(l.stalled) })
}

// StoreLogs implements raft.LogStore.
func (l *stallingLog) StoreLogs(logs []*raft.Log) error {
	l.mu.Lock()
	stalled := l.stalled
	l.mu.Unlock()
	if stalled != nil {
		<-stalled
	}
	return l.LogStore.StoreLogs(logs)
}

// TestSimulatedCloseDoesNotHangOnReads closes a leader while readers ask Raft whether it still
// leads. When Raft shuts down, it leaves such questions unanswered, and it may accept more of them
// afterwards. Those readers must not make Close run into its timeout.
func TestSimulatedCloseDoesNotHangOnReads(t *testing.T) {
	const many = 20 // Raft decides at random which questions it accepts
	tests := []struct {
		name string
		ask  func(n *Node, log *stallingLog, calls *sync.WaitGroup) (resume func())
	}{
		{"before Raft shuts down", func(n *Node, log *stallingLog, calls *sync.WaitGroup) func() {
			resume := log.stall()
			n.server.raft.Apply(schema.AppendEntry(nil, schema.Entry{Proposals: []schema.Proposal{{Command: schema.Tick{}}}}), 0)
			verify := n.router.leading.Load().verifyLeader
			for range many {
				calls.Go(func() { _ = verify() })
			}
			return resume
		}},
		{"after Raft has shut down", func(n *Node, _ *stallingLog, calls *sync.WaitGroup) func() {
			down := make(chan struct{})
			for range many {
				r := reads.NewChecker(func() (uint64, error) { <-down; return 0, nil }, n.router.leading.Load().verifyLeader, n.life.Run)
				calls.Go(func() { _, _ = r.Index(context.Background()) })
			}
			return func() {
				for n.server.raft.State() != raft.Shutdown {
					time.Sleep(time.Millisecond)
				}
				close(down)
			}
		}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				stores := newSimStores("n1")
				log := &stallingLog{LogStore: stores.Log}
				stores.Log = log
				s := &sim{
					t: t, net: pipenet.New(), nodes: make(map[string]*Node), disks: map[string]*raftstore.Stores{"n1": stores},
					peers: []Server{{ID: "n1", Addr: "n1:1"}}, configure: func(*Config) {},
				}
				s.start("n1")
				n := s.leader()
				var calls sync.WaitGroup
				resume := tt.ask(n, log, &calls)
				synctest.Wait() // until all have asked
				closed := make(chan error)
				go func() { closed <- n.Close(context.Background()) }()
				synctest.Wait() // until Close waits
				resume()
				if err := <-closed; err != nil {
					t.Fatal(err)
				}
				calls.Wait()
			})
		})
	}
}

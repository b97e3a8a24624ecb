package cluster

import (
	"context"
	"errors"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm"
)

// faultyLog is a log whose writes can be made to fail or hang.
type faultyLog struct {
	raft.LogStore
	mu   sync.Mutex
	err  error
	hang chan struct{} // writes wait until it is closed
}

func (f *faultyLog) set(err error, hang chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.err, f.hang = err, hang
}

func (f *faultyLog) StoreLogs(ls []*raft.Log) error {
	f.mu.Lock()
	err, hang := f.err, f.hang
	f.mu.Unlock()
	if hang != nil {
		<-hang
	}
	if err != nil {
		return err
	}
	return f.LogStore.StoreLogs(ls)
}

func (f *faultyLog) StoreLog(l *raft.Log) error { return f.StoreLogs([]*raft.Log{l}) }

// wantDiskError waits until the node ends by itself, and checks its error.
func wantDiskError(t *testing.T, n *Node, want string) {
	t.Helper()
	select {
	case <-n.Done():
	case <-time.After(30 * time.Second):
		t.Fatal("the node still runs after 30 s")
	}
	err := n.Err()
	if !errors.Is(err, raftstore.ErrDisk) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
		t.Errorf("got error %q, want one line about the disk with %q", err, want)
	}
	if err := n.Close(context.Background()); err != nil {
		t.Errorf("close: %v", err)
	}
}

// TestADiskErrorEndsTheNode makes a write to the log fail while a client waits. It runs in
// real time: raftstore.Disk never returns from a failed write, so a bubble would not end.
func TestADiskErrorEndsTheNode(t *testing.T) {
	s := newSim(t, 0)
	log := &faultyLog{LogStore: raft.NewInmemStore()}
	s.configure = func(c *Config) { c.Stores.Log = log }
	s.grow(1)
	n := s.leader()
	log.set(syscall.EIO, nil)
	_, _, err := n.Acquire(context.Background(), fsm.Acquire{Owner: "amy", Locks: []string{"a"}}, func(fsm.Event) {})
	if !errors.Is(err, clientport.ErrClosed) {
		t.Errorf("acquire: got error %v, want %v", err, clientport.ErrClosed)
	}
	wantDiskError(t, n, "write log: input/output error")
}

func TestAHungDiskEndsTheNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		log := &faultyLog{LogStore: raft.NewInmemStore()}
		s.configure = func(c *Config) {
			if c.Name == "n1" {
				c.Stores.Log = log
			}
		}
		s.grow(3)
		s.leader()
		n := s.nodes["n1"]
		hang := make(chan struct{})
		log.set(nil, hang)
		began := time.Now()
		go func() {
			_, _ = n.Submit(context.Background(), fsm.Release{Owner: "amy", Locks: []string{"a"}})
		}()
		wantDiskError(t, n, "has hung for")
		if took := time.Since(began); took > raftstore.HangTime+5*time.Second {
			t.Errorf("the node ended after %v, want at most %v", took, raftstore.HangTime+5*time.Second)
		}
		delete(s.nodes, "n1")
		if _, err := s.leader().Submit(context.Background(), fsm.Release{Owner: "bob", Locks: []string{"a"}}); err != nil {
			t.Errorf("release on the other servers: %v", err)
		}
		close(hang)
		s.close()
	})
}

// TestTruncationDoesNotHideAHungAppend truncates the log while an append hangs. The truncation
// succeeds, but the append still counts as hung.
func TestTruncationDoesNotHideAHungAppend(t *testing.T) {
	bubble(t, func(t *testing.T) {
		hang := make(chan struct{})
		log := &faultyLog{LogStore: raft.NewInmemStore(), hang: hang}
		d := raftstore.NewDisk(&raftstore.Stores{Log: log}, func(error) {})
		go func() { _ = d.StoreLog(&raft.Log{Index: 1}) }()
		synctest.Wait()
		if err := d.DeleteRange(1, 0); err != nil {
			t.Fatal(err)
		}
		for range raftstore.HangTime / raftstore.CheckEvery {
			time.Sleep(raftstore.CheckEvery)
			if d.Hung() {
				t.Fatal("the disk counts as hung before HangTime has passed")
			}
		}
		time.Sleep(raftstore.CheckEvery)
		if !d.Hung() {
			t.Errorf("the append takes longer than %v, and the disk does not count as hung", raftstore.HangTime)
		}
		close(hang)
		synctest.Wait()
		if d.Hung() {
			t.Error("the disk counts as hung, although no write is under way")
		}
	})
}

// TestStoppedNodeDoesNotBlameItsDisk stops a node for a long time while it writes to its log, as
// SIGSTOP or the suspension of a virtual machine does. The write is still under way at the next
// check of the disk, but must not count as hung.
func TestStoppedNodeDoesNotBlameItsDisk(t *testing.T) {
	bubble(t, func(t *testing.T) {
		hang := make(chan struct{})
		log := &faultyLog{LogStore: raft.NewInmemStore(), hang: hang}
		d := raftstore.NewDisk(&raftstore.Stores{Log: log}, func(error) {})
		go func() { _ = d.StoreLog(&raft.Log{Index: 1}) }()
		synctest.Wait()
		time.Sleep(100 * raftstore.HangTime) // nothing calls Hung: the node is stopped
		if d.Hung() {
			t.Error("the disk counts as hung, although only the node was stopped")
		}
		close(hang)
		synctest.Wait()
	})
}

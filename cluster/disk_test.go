package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm/schema"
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
	_, _, err := n.Acquire(context.Background(), schema.Acquire{Owner: "amy", Locks: []string{"a"}}, func(schema.Event) {})
	if !errors.Is(err, clientport.ErrClosed) {
		t.Errorf("acquire: got error %v, want %v", err, clientport.ErrClosed)
	}
	wantDiskError(t, n, "write log: input/output error")
}

// TestServersReturnWithTheirDisks lets disks hang for over a minute. The other servers serve if they are a
// majority. Afterwards all servers serve, and the hold from before is still there.
func TestServersReturnWithTheirDisks(t *testing.T) {
	for name, tt := range map[string]struct {
		servers, from, to int // the disks from:to hang; the leader has disk 0
	}{
		"leader": {3, 0, 1}, "follower": {3, 1, 2}, "followers": {3, 1, 3}, "all": {3, 0, 3}, "single": {1, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 0)
				s.configure = func(c *Config) { c.Stores.Log = &faultyLog{LogStore: c.Stores.Log} }
				s.grow(tt.servers)
				defer s.close()
				nodes := []*Node{s.leader()}
				for _, n := range s.nodes {
					if n != nodes[0] {
						nodes = append(nodes, n)
					}
				}
				ask := func(n *Node, owner string) (schema.Code, error) {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					res, err := n.Submit(ctx, schema.Acquire{Owner: owner, Locks: []string{"a"}})
					return res.Code, err
				}
				_, _ = ask(nodes[0], "amy")
				time.Sleep(5 * time.Second)
				hang := make(chan struct{})
				for _, n := range nodes[tt.from:tt.to] {
					s.disks[n.Name()].Log.(*faultyLog).set(nil, hang)
				}
				_, _ = ask(nodes[0], "bob")
				time.Sleep(raftstore.HangTime + 15*time.Second)
				for i, n := range nodes {
					serves := (i < tt.from || i >= tt.to) && 2*(tt.to-tt.from) < tt.servers
					code, err := ask(n, "bob")
					if serves && code != schema.Busy || !serves && !errors.Is(err, errNoLeader) {
						t.Errorf("server %d during the hang: got %v, %v; want it to serve: %v", i, code, err, serves)
					}
					status, _ := n.Report(t.Context(), false)
					if status.Ready != serves || !serves && status.Role == "leader" || !strings.Contains(fmt.Sprint(status.Problems), " hangs") {
						t.Errorf("server %d during the hang has the status %+v", i, status)
					}
				}
				time.Sleep(time.Minute)
				close(hang)
				time.Sleep(15 * time.Second)
				for i, n := range nodes {
					code, err := ask(n, "bob")
					err = errors.Join(err, n.Ready(t.Context()))
					if code != schema.Busy || err != nil {
						t.Errorf("server %d after the hang: got %v, %v; want busy", i, code, err)
					}
				}
			})
		})
	}
}

// A server whose disk hangs could not give a grant back, nor withdraw a waiter that is out of reach.
func TestWaitersOfAHangingServerArePassedOver(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		s.configure = func(c *Config) { c.Stores.Log, c.NodeGrace = &faultyLog{LogStore: c.Stores.Log}, time.Minute }
		s.grow(3)
		defer s.close()
		hung, leader := s.follower(), s.leader()
		wantNext := func(holder, next string) {
			res, err := leader.Submit(t.Context(), schema.Release{Owner: holder, Locks: []string{"x"}})
			if err != nil || res.Owner != next {
				t.Errorf("after %s: got %+v and %v, want a grant to %s", holder, res, err, next)
			}
		}
		simAcquire(t.Context(), t, leader, "ann", schema.Granted)
		simAcquire(t.Context(), t, hung, "bob", schema.Queued)
		hang := make(chan struct{})
		s.disks[hung.Name()].Log.(*faultyLog).set(nil, hang)
		simAcquire(t.Context(), t, leader, "cat", schema.Queued)
		time.Sleep(raftstore.HangTime + 5*time.Second)
		wantNext("ann", "cat")
		close(hang)
		time.Sleep(5 * time.Second)
		wantNext("cat", "bob")
	})
}

// The stall is too short to cause an election. The command that saves the hold has reached the leader in time.
func TestAStalledCommitCostsNoHolderItsLock(t *testing.T) {
	for _, holderReturns := range []bool{true, false} {
		bubble(t, func(t *testing.T) {
			s := newSim(t, 0)
			s.configure = func(c *Config) { c.Stores.Log = &faultyLog{LogStore: c.Stores.Log} }
			s.grow(1)
			defer s.close()
			n, ctx, locks := s.leader(), t.Context(), []string{"x"}
			time.Sleep(5 * time.Second)
			silent := schema.Acquire{Owner: "ann", Locks: locks}
			silent.Failover = 10_000
			_, held, err := n.Acquire(ctx, silent, func(schema.Event) {})
			must(t, err)
			waiter, _, err := n.Acquire(ctx, schema.Acquire{Owner: "bob", Locks: locks, Block: true}, func(schema.Event) {})
			must(t, err)

			time.Sleep(6 * time.Second)
			hang := make(chan struct{})
			s.disks[n.Name()].Log.(*faultyLog).set(nil, hang)
			time.AfterFunc(7*time.Second, func() { close(hang) })
			var calls sync.WaitGroup
			calls.Go(func() { _, _ = n.Submit(ctx, schema.Release{Owner: "cat", Locks: []string{"y"}}) })
			time.Sleep(time.Second)
			if holderReturns {
				calls.Go(func() { _, _ = n.Submit(ctx, schema.Renew{Owner: "ann", Fence: held.Fence}) })
			} else {
				waiter.Cancel()
			}
			calls.Wait()
			time.Sleep(7 * time.Second)
			res, err := n.Status(ctx, "ann", locks)
			if err != nil || res.Code != schema.Granted {
				t.Errorf("the holder returns: %v; got %+v and %v, want its hold", holderReturns, res, err)
			}
		})
	}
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

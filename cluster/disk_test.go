package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// This file has the tests of disks that fail, fill up or lose files.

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

// Each server loses other files. Every server must name all three, and the cluster must go on.
func TestServersWarnOfTheirLostFiles(t *testing.T) {
	f := newFarm(t, 3)
	f.leader()
	await := func(want int) {
		t.Helper()
		for _, n := range f.nodes {
			testwait.Within(t, time.Minute, "the warnings of "+n.Name(), func() error {
				s, err := n.Report(t.Context(), false)
				warnings := slices.DeleteFunc(slices.Clone(s.Problems), func(p api.Problem) bool {
					return p.Severity != api.Warning || !strings.Contains(p.Do, "lockctl snapshot save")
				})
				if err != nil || !s.Ready || len(warnings) != want {
					return fmt.Errorf("got %+v, %v; want %d that advise a backup", s.Problems, err, want)
				}
				return nil
			})
		}
	}
	testwait.Until(t, "every server has stored its cluster", func() bool {
		return !slices.ContainsFunc(f.nodes, func(n *Node) bool { return n.self.clusterID() == "" })
	})
	paths := []string{f.confs[0].DataDir, filepath.Join(f.confs[1].DataDir, raftstore.SegmentDir), filepath.Join(f.confs[2].DataDir, datadir.IdentityFile)}
	for _, path := range paths {
		if err := os.Rename(path, path+".away"); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(paths[2], []byte(`{"version":4,"id":"another"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	await(3)
	if res, err := f.leader().Submit(t.Context(), schema.Acquire{Owner: "amy", Locks: []string{"a"}}); err != nil || res.Code != schema.Granted {
		t.Errorf("got %+v, %v; want a grant", res, err)
	}
	for _, path := range []string{paths[1], paths[2]} {
		if err := os.Rename(path+".away", path); err != nil {
			t.Fatal(err)
		}
	}
	await(1)
}

// TestWaiterKeepsItsPlaceWhileDisksAreFull stops the node of a waiter while all disks are nearly
// full. The client asks again at another node, and keeps its place in the queue. The holder may
// ask again, too. All other requests for locks are refused.
func TestWaiterKeepsItsPlaceWhileDisksAreFull(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newChaos(t, 1, 3, 1)
		defer c.close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		lead := c.leader()
		ask := func(n *Node, a schema.Acquire, want schema.Code) (schema.Result, <-chan schema.Event) {
			t.Helper()
			told := make(chan schema.Event, 4)
			_, res, err := n.Acquire(ctx, a, func(e schema.Event) { told <- e })
			if err != nil || res.Code != want {
				t.Errorf("%+v: got %+v, %v; want %v", a, res, err, want)
			}
			return res, told
		}
		amy := schema.Acquire{Owner: "amy", Locks: []string{"a"}, Block: true}
		bob := schema.Acquire{Owner: "bob", Locks: []string{"a"}, Block: true}
		held, _ := ask(lead, amy, schema.Granted)
		first, _ := ask(c.nodes["agent1"], bob, schema.Queued)
		ask(lead, schema.Acquire{Owner: "carl", Locks: []string{"a"}, Block: true}, schema.Queued)
		for _, n := range c.nodes {
			if n.server != nil {
				n.server.diskWatch.Space.Set(0, true)
			}
		}
		time.Sleep(2 * raftstore.HandOverTime) // until the leader knows that no other server has space
		c.kill("agent1")

		again, told := ask(lead, bob, schema.Queued)
		if again.QueueNumber != first.QueueNumber {
			t.Errorf("got ticket %d, want %d as before", again.QueueNumber, first.QueueNumber)
		}
		if res, _ := ask(lead, amy, schema.Granted); res.Fence != held.Fence {
			t.Errorf("got fence %d, want %d as before", res.Fence, held.Fence)
		}
		ask(lead, schema.Acquire{Owner: "dan", Locks: []string{"a"}, Block: true}, schema.Refused)
		ask(lead, schema.Acquire{Owner: "bob", Locks: []string{"a", "b"}, Block: true}, schema.Refused)
		ask(lead, schema.Acquire{Owner: "bob", Locks: []string{"b"}}, schema.Refused)

		if res, err := lead.Submit(ctx, schema.Release{Fence: held.Fence}); err != nil || res.Code != schema.Done {
			t.Fatalf("release: got %+v, %v; want done", res, err)
		}
		select {
		case e := <-told:
			if e.Kind != schema.EventGranted {
				t.Errorf("got event %+v, want the grant", e)
			}
		case <-time.After(time.Minute):
			t.Error("the first waiter did not get the lock")
		}
	})
}

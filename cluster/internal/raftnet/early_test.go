package raftnet

import (
	"errors"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// startLeader starts the other server of f's cluster.
func startLeader(t *testing.T, f follower, log raft.LogStore, store *raft.InmemStore) *raft.Raft {
	snaps, conf := raft.NewInmemSnapshotStore(), raft.DefaultConfig()
	conf.LocalID, conf.Logger = "leader", hclog.NewNullLogger()
	both := raft.Configuration{Servers: []raft.Server{{ID: "leader", Address: "leader"}, {ID: "follower", Address: "follower"}}}
	if err := raft.BootstrapCluster(conf, store, store, snaps, f.leader, both); err != nil {
		t.Fatal(err)
	}
	leader, err := raft.NewRaft(conf, noState{}, f.leader.SendEarly(log), store, snaps, f.leader)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = leader.Shutdown().Error() })
	go func() { _ = f.leader.Serve(leader, log) }()
	return leader
}

// watchedLog calls a function before each write.
type watchedLog struct {
	raft.LogStore
	before func([]*raft.Log)
}

func (l watchedLog) StoreLogs(entries []*raft.Log) error {
	l.before(entries)
	return l.LogStore.StoreLogs(entries)
}

// A real write keeps the only processor, so no other goroutine runs during it.
func TestEarlyRequestLeavesBeforeTheWriteOnOneProcessor(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		f, store := newFollower(t), raft.NewInmemStore()
		close(f.log.goOn)
		var early atomic.Int32
		leader := startLeader(t, f, watchedLog{store, func(entries []*raft.Log) {
			if f.LastIndex() >= entries[0].Index {
				early.Add(1)
			}
		}}, store)
		const entries = 100
		time.Sleep(5 * time.Second) // for the election
		for range entries {
			if err := leader.Apply([]byte("command"), 0).Error(); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
		}
		if got := early.Load(); got < entries/2 { // now and then, Go resumes a goroutine that has yielded before all others
			t.Errorf("the follower had only %d of %d entries when the leader began to write them", got, entries)
		}
	})
}

func TestFollowerWritesWithTheLeaderButTheCommitWaitsForBoth(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // see bubble in package cluster
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		close(f.log.goOn)
		store := raft.NewInmemStore()
		log := stalledLog{store, make(chan struct{})}
		leader := startLeader(t, f, log, store)
		log.goOn <- struct{}{} // the first entry of the term
		time.Sleep(time.Second)

		index := leader.LastIndex() + 1
		applied := leader.Apply([]byte("command"), 0)
		time.Sleep(time.Second)
		if got := f.LastIndex(); got != index {
			t.Errorf("during the leader's write, the follower's log ends at %d, want %d", got, index)
		}
		if max(leader.CommitIndex(), f.CommitIndex()) >= index {
			t.Error("the entry is committed, although only one of two servers has it")
		}
		close(log.goOn)
		if err := applied.Error(); err != nil {
			t.Error(err)
		}
	})
}

func TestEarlyAnswerCountsOnlyForTheSameRequest(t *testing.T) {
	request := func(term, after, entries uint64) *raft.AppendEntriesRequest {
		req := &raft.AppendEntriesRequest{Term: term, PrevLogEntry: after, PrevLogTerm: term}
		for i := range entries {
			req.Entries = append(req.Entries, &raft.Log{Index: after + 1 + i, Term: term})
		}
		return req
	}
	errEarly := errors.New("the answer to the early request")
	for name, c := range map[string]struct {
		written, asked *raft.AppendEntriesRequest // after the follower has confirmed entry 5 in term 2
		want           error
	}{
		"the same":        {request(2, 5, 1), request(2, 5, 1), errEarly},
		"more entries":    {request(2, 5, 1), request(2, 5, 2), nil},
		"other entries":   {request(2, 5, 1), request(2, 6, 1), nil},
		"no entries":      {request(2, 5, 1), request(2, 5, 0), nil},
		"a later term":    {request(2, 5, 1), request(3, 5, 1), nil},
		"written later":   {request(3, 5, 1), request(2, 5, 1), nil},
		"follower behind": {request(2, 6, 1), request(2, 5, 1), nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			var early atomic.Bool
			e := newEarlyAppends(func(_ raft.ServerID, _ raft.ServerAddress, _ *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
				if resp.Success = !early.Load(); !resp.Success {
					return errEarly
				}
				return nil
			}, t.Context().Done())
			var resp raft.AppendEntriesResponse
			_ = e.appendEntries("f", "f", request(2, 4, 1), &resp)
			_ = e.appendEntries("f", "f", request(2, 0, 0), &resp) // a heartbeat
			early.Store(true)
			e.begin(c.written.Entries, 5)
			synctest.Wait()
			early.Store(false)
			if err := e.appendEntries("f", "f", c.asked, &resp); !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v", name, err, c.want)
			}
		})
	}
}

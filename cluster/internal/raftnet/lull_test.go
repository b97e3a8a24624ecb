package raftnet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestOnlyARequestWithoutNewsWaits(t *testing.T) {
	repeat := raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 7, LeaderCommitIndex: 7}
	uncommitted := raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 7, LeaderCommitIndex: 6}
	heartbeat := raft.AppendEntriesRequest{Term: 1}
	confirm := func(req raft.AppendEntriesRequest) func(*lulls) {
		return func(l *lulls) { l.note("a", &req, true) }
	}
	nothing := func(*lulls) {}
	for _, c := range []struct {
		name           string
		before, during func(*lulls)
		req            raft.AppendEntriesRequest
		waits          bool
	}{
		{"a repeat", confirm(repeat), nothing, repeat, true},
		{"a heartbeat is answered meanwhile", confirm(repeat), confirm(heartbeat), repeat, true},
		{"another follower fails", confirm(repeat), func(l *lulls) { l.note("b", &heartbeat, false) }, repeat, true},
		{"a new commit index", confirm(uncommitted), nothing, repeat, false},
		{"a commit is due", confirm(uncommitted), nothing, uncommitted, false},
		{"a heartbeat", confirm(repeat), nothing, heartbeat, false},
		{"the log grows", confirm(repeat), func(l *lulls) { l.endAll(8) }, repeat, false},
		{"the log has grown before the answer", func(l *lulls) { l.endAll(8); confirm(repeat)(l) }, nothing, repeat, false},
		{"the follower restarts", confirm(repeat), func(l *lulls) { l.note("a", &heartbeat, false) }, repeat, false},
		{"the longest delay is over", confirm(repeat), func(*lulls) { time.Sleep(maxLull) }, repeat, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := lulls{byID: make(map[raft.ServerID]chan struct{})}
				l.endAll(7)
				c.before(&l)
				stop, sent := make(chan struct{}), make(chan bool, 1)
				go func() {
					l.await("a", &c.req, stop)
					sent <- true
				}()
				synctest.Wait()
				c.during(&l)
				synctest.Wait()
				if waits := len(sent) == 0; waits != c.waits {
					t.Errorf("the request waits: %v, want %v", waits, c.waits)
				}
				close(stop)
				synctest.Wait()
				if len(sent) == 0 {
					t.Error("the request delays the stop of the server")
				}
			})
		})
	}
}

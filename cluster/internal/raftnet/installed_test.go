package raftnet

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

func entries(first, last, term uint64) (list []*raft.Log) {
	for i := first; i <= last; i++ {
		list = append(list, &raft.Log{Index: i, Term: term, Type: raft.LogNoop})
	}
	return list
}

// installs reports whether the follower accepts a snapshot that ends with entry 10 of term 2.
func (f follower) installs(term uint64) bool {
	req := raft.InstallSnapshotRequest{
		RPCHeader: fromLeader, SnapshotVersion: raft.SnapshotVersionMax, Term: term, LastLogIndex: 10, LastLogTerm: 2,
		Configuration: raft.EncodeConfiguration(raft.Configuration{}), Size: 1,
	}
	var resp raft.InstallSnapshotResponse
	return f.leader.InstallSnapshot("follower", "follower", &req, &resp, strings.NewReader("x")) == nil && resp.Success
}

func afterSnapshot(last uint64) raft.AppendEntriesRequest {
	return raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 10, PrevLogTerm: 2, Entries: entries(11, last, 3), LeaderCommitIndex: 100}
}

func TestEntriesFollowASnapshot(t *testing.T) {
	for name, c := range map[string]struct {
		log   []*raft.Log // before the snapshot
		first uint64      // of the log at the end
	}{
		"an empty log":                    {nil, 11},
		"a log that agrees":               {entries(1, 15, 2), 1},
		"another entry at the same index": {entries(1, 10, 1), 11},
		"a longer log that disagrees":     {entries(1, 15, 1), 11},
	} {
		for _, then := range []string{"nothing", "a restart", "a rejected snapshot", "a crash before the log is deleted"} {
			t.Run(name+", then "+then, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := newFollower(t)
					close(f.log.goOn)
					if !f.accepts(2, c.log...) || !f.installs(3) {
						t.Fatal("the first entries or the snapshot were rejected")
					}
					synctest.Wait()
					switch then {
					case "a rejected snapshot":
						f.installs(2)
					case "a crash before the log is deleted":
						_ = f.store.DeleteRange(1, 15)
						_ = f.store.StoreLogs(c.log)
						fallthrough
					case "a restart":
						f = f.start(t)
					}
					f.checkEntriesFollow(t, c.first)
				})
			})
		}
	}
}

func (f follower) checkEntriesFollow(t *testing.T, wantFirst uint64) {
	// The last two requests are the same, as if an answer were lost.
	for _, last := range []uint64{10, 12, 12} {
		if !f.appends(afterSnapshot(last)) {
			t.Fatalf("entries up to %d were rejected", last)
		}
		if got := f.CommitIndex(); got != last {
			t.Errorf("got commit index %d, want %d", got, last)
		}
	}
	first, _ := f.log.FirstIndex()
	if last, _ := f.log.LastIndex(); first != wantFirst || last != 12 {
		t.Errorf("the log holds entries %d to %d, want %d to 12", first, last, wantFirst)
	}
}

func TestEntriesDoNotFollowARejectedSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		close(f.log.goOn)
		if !f.accepts(3) || f.installs(2) {
			t.Fatal("want the heartbeat accepted, and the snapshot of an earlier term rejected")
		}
		if f.appends(afterSnapshot(12)) {
			t.Error("entries were accepted without the snapshot that they follow")
		}
	})
}

package raftstore

import (
	"os"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// ballotBox is a real Raft server on real files. The test speaks for the other servers: a, b and c.
type ballotBox struct {
	t    *testing.T
	peer *raft.InmemTransport
	stop func()
}

func openBallotBox(t *testing.T, dir string, wrote func(time.Time)) ballotBox {
	s, closeStores := mustOpen(t, dir, false)
	disk := NewDisk(s, func(err error) { panic(err) })
	disk.Wrote = wrote
	_, own := raft.NewInmemTransportWithTimeout("v", time.Minute)
	_, peer := raft.NewInmemTransportWithTimeout("peer", time.Minute)
	peer.Connect("v", own)
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger, conf.HeartbeatTimeout, conf.ElectionTimeout = "v", hclog.NewNullLogger(), time.Hour, time.Hour
	restarts, err := raft.HasExistingState(disk, disk, s.Snapshot)
	must(t, err)
	if !restarts {
		servers := []raft.Server{{ID: "v", Address: "v"}, {ID: "a", Address: "a"}, {ID: "b", Address: "b"}, {ID: "c", Address: "c"}}
		must(t, raft.BootstrapCluster(conf, disk, disk, s.Snapshot, own, raft.Configuration{Servers: servers}))
	}
	r, err := raft.NewRaft(conf, &raft.MockFSM{}, disk, disk, s.Snapshot, own)
	must(t, err)
	return ballotBox{t, peer, func() { must(t, r.Shutdown().Error()); closeStores() }}
}

func headerOf(id string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id)}
}

// grants asks for a vote. The candidate's log ends with the given index and term.
func (b ballotBox) grants(id string, term, lastIndex, lastTerm uint64) bool {
	var resp raft.RequestVoteResponse
	req := raft.RequestVoteRequest{RPCHeader: headerOf(id), Term: term, LastLogIndex: lastIndex, LastLogTerm: lastTerm, LeadershipTransfer: true}
	must(b.t, b.peer.RequestVote("v", "v", &req, &resp))
	return resp.Granted
}

// The test also fails if a release of hashicorp/raft changes the keys of a vote, or the order of its writes.
func TestVoteIsSafeAfterACrashAtEachWrite(t *testing.T) {
	dir, recording, crashes := t.TempDir(), false, []string(nil)
	box := openBallotBox(t, dir, func(time.Time) {
		if !recording {
			return
		}
		crashes = append(crashes, t.TempDir())
		err := os.CopyFS(crashes[len(crashes)-1], os.DirFS(dir))
		if err != nil {
			t.Error(err)
		}
	})
	if !box.grants("a", 2, 1, 1) {
		t.Fatal("a does not get the vote of term 2")
	}
	var resp raft.AppendEntriesResponse
	must(t, box.peer.AppendEntries("v", "v", &raft.AppendEntriesRequest{
		RPCHeader: headerOf("b"), Term: 3, PrevLogEntry: 1, PrevLogTerm: 1, LeaderCommitIndex: 2,
		Entries: []*raft.Log{{Index: 2, Term: 3, Data: []byte("grant")}},
	}, &resp))
	recording = true
	granted := box.grants("b", 4, 2, 3)
	box.stop()
	if !resp.Success || !granted || len(crashes) != 3 {
		t.Fatalf("entry stored: %v; b has the vote of term 4: %v, after %d writes; want 3 writes", resp.Success, granted, len(crashes))
	}

	for i, crash := range crashes {
		box := openBallotBox(t, crash, nil)
		if box.grants("b", 2, 2, 3) {
			t.Errorf("crash after write %d: b gets the vote of term 2, which a has had", i+1)
		}
		if box.grants("a", 4, 1, 1) {
			t.Errorf("crash after write %d: a gets the vote without the committed entry", i+1)
		}
		complete := i == len(crashes)-1
		toC := box.grants("c", 4, 2, 3)
		toB := box.grants("b", 4, 2, 3)
		if toB != complete || toC == complete {
			t.Errorf("crash after write %d: c gets the vote: %v, and then b: %v; only a complete vote must bind the server to b", i+1, toC, toB)
		}
		box.stop()
	}
}

package raftnet

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// slowHeartbeats holds up a heartbeat of the server "old" after Raft has checked its term.
type slowHeartbeats struct {
	*raft.InmemTransport
	handle func(raft.RPC)
	goOn   chan struct{}
}

func (s *slowHeartbeats) SetHeartbeatHandler(handle func(raft.RPC)) { s.handle = handle }

func (s *slowHeartbeats) DecodePeer(b []byte) raft.ServerAddress {
	if string(b) == "old" {
		<-s.goOn
	}
	return raft.ServerAddress(b)
}

// A leader that named another server would send its agents there until the next election.
func TestLeaderNamesItselfAfterALateHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		self := raft.Server{ID: "new", Address: "new"}
		_, inmem := raft.NewInmemTransport(self.Address)
		trans := &slowHeartbeats{InmemTransport: inmem, goOn: make(chan struct{})}
		conf := raft.DefaultConfig()
		conf.LocalID, conf.Logger = self.ID, hclog.NewNullLogger()
		store := raft.NewInmemStore()
		r, err := raft.NewRaft(conf, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), trans)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = r.Shutdown().Error() }()

		answer := make(chan raft.RPCResponse, 1)
		old := raft.RPCHeader{ID: []byte("old"), Addr: []byte("old")}
		go trans.handle(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: old}, RespChan: answer})
		synctest.Wait()
		if err := r.BootstrapCluster(raft.Configuration{Servers: []raft.Server{self}}).Error(); err != nil {
			t.Fatal(err)
		}
		<-r.LeaderCh()
		close(trans.goOn)
		<-answer

		if leader, term := Leader(r, self); leader != self || term != r.CurrentTerm() {
			t.Errorf("got leader %v in term %d, want %v in term %d", leader, term, self, r.CurrentTerm())
		}
	})
}

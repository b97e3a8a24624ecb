package raftnet

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// pipes is a listener for connections in memory.
type pipes struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (p pipes) Addr() net.Addr { return address("pipes") }
func (p pipes) Close() error   { close(p.closed); return nil }

func (p pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		_, err := c.Read(make([]byte, 1)) // the first byte is for transport.Mux
		return c, err
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// stalledLog is a log whose appends wait until goOn is closed.
type stalledLog struct {
	raft.LogStore
	goOn chan struct{}
}

func (s stalledLog) StoreLogs(ls []*raft.Log) error {
	<-s.goOn
	return s.LogStore.StoreLogs(ls)
}

// follower is a Raft server with a stalled log. The test plays its leader.
type follower struct {
	*raft.Raft
	log    stalledLog
	leader *Transport
}

func newFollower(t *testing.T) follower {
	ln := pipes{make(chan net.Conn), make(chan struct{})}
	dial := func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		t.Cleanup(func() { _ = near.Close() })
		ln.conns <- far
		return near, nil
	}
	open := func(id raft.ServerID, ln pipes) *Transport {
		return New(Config{
			Context: t.Context(), Log: hclog.NewNullLogger(), Listener: ln, Dial: dial, ID: id, Advertise: string(id),
			Place: func(_ raft.ServerID, addr raft.ServerAddress) raft.ServerAddress { return addr },
		})
	}
	trans, store := open("follower", ln), raft.NewInmemStore()
	f := follower{log: stalledLog{store, make(chan struct{})}, leader: open("leader", pipes{closed: make(chan struct{})})}
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = "follower", hclog.NewNullLogger()
	var err error
	if f.Raft, err = raft.NewRaft(conf, &raft.MockFSM{}, f.log, store, raft.NewInmemSnapshotStore(), trans); err != nil {
		t.Fatal(err)
	}
	trans.AnswerHeartbeats(f.Raft)
	t.Cleanup(func() { _, _ = f.Shutdown().Error(), f.leader.Close() })
	return f
}

// accepts reports whether the follower accepts these entries. Without entries, it sends a heartbeat.
func (f follower) accepts(term uint64, entries ...*raft.Log) bool {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("leader")}
	var resp raft.AppendEntriesResponse
	err := f.leader.AppendEntries("follower", "follower", &raft.AppendEntriesRequest{RPCHeader: header, Term: term, Entries: entries}, &resp)
	return err == nil && resp.Success
}

func TestHeartbeatsWhileRaftWaitsForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		go f.accepts(5, &raft.Log{Index: 1, Term: 5, Type: raft.LogNoop})
		synctest.Wait()
		for range 3 {
			if !f.accepts(5) {
				t.Error("a heartbeat of the current term was not accepted")
			}
		}

		later := make(chan bool, 1)
		go func() { later <- f.accepts(6) }()
		synctest.Wait()
		if term := f.CurrentTerm(); term != 5 || len(later) > 0 {
			t.Errorf("a heartbeat of term 6 was handled beside Raft's main loop: the term is %d", term)
		}
		close(f.log.goOn)
		if !<-later || f.CurrentTerm() != 6 {
			t.Errorf("got term %d after the append, want 6 and an accepted heartbeat", f.CurrentTerm())
		}
		if f.accepts(5) {
			t.Error("a heartbeat of an earlier term was accepted")
		}
	})
}

func TestHeartbeatsKeepTheLeaderKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		for range 100 {
			f.accepts(5)
			time.Sleep(raft.DefaultConfig().HeartbeatTimeout / 10)
			if leader, term := Leader(f.Raft); leader.ID != "leader" || term != 5 {
				t.Fatalf("got leader %q in term %d, want \"leader\" in term 5", leader.ID, term)
			}
		}
	})
}

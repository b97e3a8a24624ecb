package raftnet

import (
	"context"
	"io"
	"net"
	"testing"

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

// noState is a state machine that ignores everything.
type noState struct{ raft.FSM }

func (noState) Apply(*raft.Log) any         { return nil }
func (noState) Restore(io.ReadCloser) error { return nil }

// follower is a Raft server with a stalled log. The test plays its leader.
type follower struct {
	*raft.Raft
	log    stalledLog
	store  *raft.InmemStore
	snaps  *raft.InmemSnapshotStore
	leader *Transport
}

func newFollower(t *testing.T) follower {
	store := raft.NewInmemStore()
	return follower{log: stalledLog{store, make(chan struct{})}, store: store, snaps: raft.NewInmemSnapshotStore()}.start(t)
}

// start starts Raft on the stores of f. If Raft runs already, start stops it first.
func (f follower) start(t *testing.T) follower {
	if f.Raft != nil {
		_ = f.Shutdown().Error()
	}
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
	trans := open("follower", ln)
	f.leader = open("leader", pipes{closed: make(chan struct{})})
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = "follower", hclog.NewNullLogger()
	var err error
	if f.Raft, err = raft.NewRaft(conf, noState{}, f.log, f.store, f.snaps, trans); err != nil {
		t.Fatal(err)
	}
	go func() {
		if err := trans.Serve(f.Raft, f.log); err != nil {
			t.Error(err)
		}
	}()
	t.Cleanup(func() { _, _ = f.Shutdown().Error(), f.leader.Close() })
	return f
}

var fromLeader = raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("leader")}

// appends reports whether the follower accepts req.
func (f follower) appends(req raft.AppendEntriesRequest) bool {
	req.RPCHeader = fromLeader
	var resp raft.AppendEntriesResponse
	return f.leader.AppendEntries("follower", "follower", &req, &resp) == nil && resp.Success
}

// accepts sends the follower the first entries of a log, and reports whether it accepts them.
// Without entries, the request is a heartbeat.
func (f follower) accepts(term uint64, entries ...*raft.Log) bool {
	return f.appends(raft.AppendEntriesRequest{Term: term, Entries: entries})
}

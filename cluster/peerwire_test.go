package cluster

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// admitsAll is a server that accepts every hello.
type admitsAll struct{ *server }

func (admitsAll) Admit(net.Conn, peerwire.Hello) peerwire.Welcome { return peerwire.Welcome{} }

// FuzzPeerFrames gives arbitrary frames to the two ends of a connection between nodes: a peer
// and a link (see doc.go). Each frame is accepted, or refused with peerwire.ErrGarbage. The table
// does not change.
func FuzzPeerFrames(f *testing.F) {
	ask := func(method byte, payload string) []byte {
		return append(append(binary.AppendUvarint(nil, 1), method), payload...)
	}
	f.Add(byte(peerwire.FramePing), binary.AppendUvarint(nil, 3))
	f.Add(byte(peerwire.FramePropose), schema.AppendProposal(nil, schema.Proposal{Ask: schema.Ask{Node: 1, Seq: 2}, Command: schema.Acquire{Owner: "amy", Locks: []string{"a"}}}))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskClaimStates, `[{"Ask":{"Node":1,"Seq":2}}]`))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskStatus, `{"owner":"amy","locks":["a"]}`))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskTable, "\x01"))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskDead, `{"Host":"h","PID":7}`))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskOwned, `{"hosts":["h"]}`))
	f.Add(byte(peerwire.FrameAsk), ask('?', ""))
	f.Add(byte(peerwire.FrameResults), peerwire.AppendAnswer(nil, schema.Ask{Node: 1, Seq: 2}, schema.Result{Code: schema.Granted, Fence: 4, Locks: []string{"a"}}))
	f.Add(byte(peerwire.FrameEvents), schema.AppendEvent(nil, schema.Event{Kind: schema.EventGranted, Ask: schema.Ask{Node: 1, Seq: 2}, Fence: 4, Locks: []string{"a"}}))
	f.Add(byte(peerwire.FrameLeader), []byte(`{"id":"n1","addr":"n1:1","term":4}`))
	f.Add(byte(peerwire.FrameQueryReply), []byte("\x01[7]"))
	f.Add(byte(peerwire.FrameCommandQuery), []byte("\x01[{\"PID\":1}]"))
	f.Add(byte(peerwire.FrameReportQuery), []byte("\x01{}"))
	f.Add(byte(peerwire.FrameMark), peerwire.Mark{Index: 9, Last: 7, Node: 1, LastOfNode: 8}.Append(nil))
	for _, watch := range []string{`0`, `{"start":{}}`, `{"id":1,"start":{"host":"h","pid":7}}`, `{"id":1,"report":{}}`} {
		f.Add(byte(peerwire.FrameWatch), []byte(watch))
	}
	f.Add(byte(peerwire.FrameAnchorQuery), []byte("\x01[7,8]"))
	f.Add(byte(peerwire.FrameReply), append(binary.AppendUvarint(nil, 1), peerwire.ReplyError, 'x'))
	for method := byte('A'); method <= 'z'; method++ {
		f.Add(byte(peerwire.FrameAsk), ask(method, "null"))
	}
	// Some answers read Raft's configuration and indexes.
	conf, store := raft.DefaultConfig(), raft.NewInmemStore()
	conf.LocalID, conf.LogOutput = "n", io.Discard
	_, trans := raft.NewInmemTransport("")
	follower, err := raft.NewRaft(conf, replica.New(replica.Hooks{}), store, store, raft.NewInmemSnapshotStore(), trans)
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { _ = follower.Shutdown().Error() })
	f.Fuzz(func(t *testing.T, kind byte, b []byte) {
		n := unopened(t, Config{Name: "n", NoLeaderGrace: time.Millisecond})
		n.server.raft = follower
		near, far := net.Pipe()
		go func() {
			defer far.Close()
			r := bufio.NewReader(far)
			_, _ = uplink.SayHello(far, r, peerwire.Hello{})
			go func() { _, _ = io.Copy(io.Discard, r) }()
			_, _ = far.Write(transport.AppendFrame(nil, kind, b))
		}()
		l := uplink.New(nodeForLinks{n}, n.router.rest, n.log, "s", "s:1")
		for _, err := range []error{
			n.server.peers.Serve(t.Context(), admitsAll{n.server}, near, hclog.NewNullLogger()),
			nodeForLinks{n}.Handle(l, kind, bytes.Clone(b)),
		} {
			isAccepted := err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrClosedPipe)
			if !isAccepted && !errors.Is(err, peerwire.ErrGarbage) {
				t.Errorf("frame of kind %q: got error %v, want %v", kind, err, peerwire.ErrGarbage)
			}
		}
		n.life.Stop(ErrClosed)
		n.life.Wait()
		var c schema.Counts
		if n.server.replica.View(func(m *fsm.Machine) { c = m.Counts() }); c.Holds+c.Waits+c.Nodes > 0 {
			t.Errorf("the table has %+v, want it empty", c)
		}
	})
}

// TestLargestRequestListFitsAFrame encodes a full list of the largest possible requests.
func TestLargestRequestListFitsAFrame(t *testing.T) {
	list := make([]pending.ClaimState, claimBatch)
	for i := range list {
		list[i] = pending.ClaimState{Ask: schema.Ask{Node: ^schema.Incarnation(0), Seq: ^uint64(0)}, Owner: strings.Repeat("\x01", schema.MaxOwner)}
		for range schema.MaxLocks {
			list[i].Locks = append(list[i].Locks, strings.Repeat("<", schema.MaxName)) // JSON needs six bytes for each <
		}
	}
	if size := len(peerwire.MustJSON(list)); size > peerwire.MaxRequest {
		t.Errorf("the list has %d bytes, want at most %d", size, peerwire.MaxRequest)
	}
}

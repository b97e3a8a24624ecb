package cluster

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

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
	f.Add(byte(peerwire.FramePong), []byte{1, 2, 3})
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
		go func() { _, _ = io.Copy(io.Discard, far) }()
		p := newPeer(n.server, n.server.peers, near)
		l := n.spareLink("s", "s:1")
		for _, err := range []error{p.handle(kind, bytes.Clone(b)), l.handle(kind, bytes.Clone(b))} {
			if err != nil && !errors.Is(err, peerwire.ErrGarbage) {
				t.Errorf("frame of kind %q: got error %v, want %v", kind, err, peerwire.ErrGarbage)
			}
		}
		n.life.Stop(ErrClosed)
		n.life.Wait()
		_ = near.Close()
		_ = far.Close()
		var c schema.Counts
		if n.server.replica.View(func(m *fsm.Machine) { c = m.Counts() }); c.Holds+c.Waits+c.Nodes > 0 {
			t.Errorf("the table has %+v, want it empty", c)
		}
	})
}

func TestAnswersAndEventsSurviveTheWire(t *testing.T) {
	var b []byte
	asks := []schema.Ask{{Node: 1, Seq: 2}, {}, {Node: ^schema.Incarnation(0), Seq: ^uint64(0)}}
	for i, a := range asks {
		b = peerwire.AppendAnswer(b, a, schema.Result{Code: schema.Granted, Fence: schema.Fence(i), Locks: []string{"a", "b"}})
	}
	var got []schema.Ask
	if err := peerwire.EachAnswer(b, func(a schema.Ask, r schema.Result) { got = append(got, a) }); err != nil || !slices.Equal(got, asks) {
		t.Errorf("got answers to %v, %v; want %v", got, err, asks)
	}
	for cut := 1; cut < len(b); cut++ {
		if err := peerwire.EachAnswer(b[:cut], func(schema.Ask, schema.Result) {}); err != nil && !errors.Is(err, peerwire.ErrGarbage) {
			t.Errorf("cut after %d bytes: got error %v, want %v", cut, err, peerwire.ErrGarbage)
		}
	}
	if _, err := peerwire.DecodeEvents([]byte("garbage")); !errors.Is(err, peerwire.ErrGarbage) {
		t.Errorf("events: got error %v, want %v", err, peerwire.ErrGarbage)
	}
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
	if size := len(mustJSON(list)); size > maxPeerRequest {
		t.Errorf("the list has %d bytes, want at most %d", size, maxPeerRequest)
	}
}

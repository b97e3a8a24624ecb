package replica

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestFlawIsReportedUntilItHasPassed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(Hooks{})
		r.Apply(&raft.Log{Index: 1, Data: entryOf(1, schema.Acquire{Owner: "ann", Locks: []string{"a"}}, schema.Acquire{Owner: "bob", Locks: []string{"a"}, Block: true})})
		r.machine.Hold(1).Locks = []string{"b"} // so Bob waits for a free lock
		err := r.Restore(io.NopCloser(bytes.NewReader(persist(t, r))))
		time.Sleep(recheckEvery)
		r.Recheck()
		if err != nil || r.Flaw() == nil {
			t.Fatalf("got the error %v and the flaw %v, want only a flaw", err, r.Flaw())
		}
		r.Apply(&raft.Log{Index: 2, Data: entryOf(2, schema.UseFormat{Format: schema.LatestFormat}, schema.Cancel{QueueNumbers: []schema.QueueNumber{1}, By: "root"})})
		time.Sleep(recheckEvery)
		r.Recheck()
		if r.Flaw() != nil {
			t.Errorf("got %v after the end of the wait", r.Flaw())
		}
	})
}

func TestPreparedEntryReplacesNoOther(t *testing.T) {
	r := New(Hooks{})
	err := r.Prepare(entryOf(1, schema.Acquire{Owner: "ann", Locks: []string{"a"}}))
	r.Apply(&raft.Log{Index: 1, Data: entryOf(1, schema.Acquire{Owner: "bob", Locks: []string{"a"}})}) // from the next leader
	if owner := r.machine.Hold(1).Owner; err != nil || owner != "bob" {
		t.Errorf("got %v and the holder %s, want bob", err, owner)
	}
}

func TestTableBeyondTheLimitOfItsReaderIsNotWritten(t *testing.T) {
	err := WriteChecked(t.Context(), io.Discard, fsm.New().Snapshot(), 10)
	if err == nil {
		t.Error("got no error")
	}
}

func TestPanicNamesTheSender(t *testing.T) {
	m := fsm.New()
	m.Apply(schema.Entry{Proposals: []schema.Proposal{
		{Command: schema.NodeJoin{Name: "n1", Nonce: [16]byte{1}}},
		{Command: schema.Acquire{Owner: "w1_7_ann", Locks: []string{"a"}, Process: schema.Process{Host: "w1"}}},
	}})
	for want, c := range map[string]schema.Command{
		`Release of the user "ann" as the owner "w1_7_ann" on the host "w1"`: schema.Release{Fence: 1},
		`Break of the user "bob@w2"`:                                         schema.Break{Fence: 1, By: "bob@w2"},
		`Dismiss for the lock "a" of the user "bob@w2"`:                      schema.Dismiss{Selection: schema.Selection{Lock: "a", User: "ann"}, By: "bob@w2"},
		`Tick`: schema.Tick{},
	} {
		if got := describe(m, schema.Proposal{Ask: schema.Ask{Node: 1}, Command: c}); got != "in the request "+want+` through the node "n1"` {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

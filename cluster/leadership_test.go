package cluster

import (
	"testing"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// The pings of an agent come after its requests on the same connection, so no request may wait for the table.
func TestQuestionForWaitersDoesNotWaitForTheTable(t *testing.T) {
	srv := &server{replica: replica.New(replica.Hooks{})}
	var e schema.Entry
	for _, owner := range []string{"amy", "bob"} {
		e.Proposals = append(e.Proposals, schema.Proposal{Command: schema.Acquire{Owner: owner, Locks: []string{"a"}, Block: true}})
	}
	srv.replica.Apply(&raft.Log{Index: 1, Data: schema.AppendEntry(nil, e)})
	if !srv.hasWaiters("a") || srv.hasWaiters("b") {
		t.Errorf("a has waiters: %v; b has waiters: %v", srv.hasWaiters("a"), srv.hasWaiters("b"))
	}
	srv.replica.Exclusive(func(*fsm.View) {
		if srv.hasWaiters("a") {
			t.Error("the table was read during a snapshot")
		}
	})
}

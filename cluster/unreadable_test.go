package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestUnreadableCommandStaysOutOfTheLog(t *testing.T) {
	n := newFarm(t, 1).nodes[0]
	_, err := n.Submit(t.Context(), schema.Tick{})
	if err != nil {
		t.Fatal(err)
	}
	lead, codes := n.router.leading.Load(), make(chan schema.Code, 3)
	var batch []proposal
	for _, owner := range []string{"ann", strings.Repeat("x", schema.MaxOwner+1), "bob"} {
		encoded := schema.AppendProposal(nil, schema.Proposal{Command: schema.Acquire{Owner: owner, Locks: []string{"a"}}})
		batch = append(batch, proposal{encoded: encoded, done: func(r schema.Result, _ error) { codes <- r.Code }})
	}
	lead.proposer.mu.Lock()
	for _, p := range batch {
		lead.proposer.add(p, schema.Acquire{})
	}
	lead.proposer.mu.Unlock()
	life.Signal(lead.proposer.wake)
	got := []schema.Code{<-codes, <-codes, <-codes}
	if want := []schema.Code{schema.Granted, schema.Refused, schema.Busy}; !slices.Equal(got, want) || n.Err() != nil {
		t.Errorf("got %v and the node's error %v, want %v", got, n.Err(), want)
	}
}

func TestQuestionBeyondTheLimitOfAFrameIsNotSent(t *testing.T) {
	_, err := new(link).ask(t.Context(), peerwire.AskStatus, make([]byte, maxPeerRequest))
	if err == nil || !strings.Contains(err.Error(), "too many for a message") {
		t.Errorf("got %v, want the limit", err)
	}
}

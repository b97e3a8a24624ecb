package pending

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestNodeThatMissedACancelDoesNotQueueAgain(t *testing.T) {
	m := fsm.New()
	apply := func(ask schema.Ask, c schema.Command) schema.Result {
		return m.Apply(schema.Entry{Proposals: []schema.Proposal{{Ask: ask, Command: c}}}).Results[0]
	}
	apply(schema.Ask{}, schema.UseFormat{Format: schema.LatestFormat})
	for i := range byte(7) {
		apply(schema.Ask{}, schema.NodeJoin{Name: "n", Nonce: [16]byte{1, i}})
	}
	apply(schema.Ask{}, schema.Acquire{Owner: "bob", Locks: amy.Locks})
	pt := newPendingTest(t)
	pt.acquire()
	sent := pt.route.take()[0]
	queued := apply(sent.Ask, sent.Command)
	pt.pending.Answer(sent.Ask, queued)
	apply(schema.Ask{}, schema.Cancel{QueueNumbers: []schema.QueueNumber{queued.QueueNumber}, By: "root"})

	states := pt.pending.ClaimStates()
	states[0].ReadFrom(&m.View)
	pt.pending.Reconcile(states)
	pt.wantSent("after the cancel")
	pt.wantTold("after the cancel", "answer queued 0", "withdrawn 0")
}

package pending

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
)

func TestNodeThatMissedACancelDoesNotQueueAgain(t *testing.T) {
	m := fsm.New()
	apply := func(ask fsm.Ask, c fsm.Command) fsm.Result {
		return m.Apply(fsm.Entry{Proposals: []fsm.Proposal{{Ask: ask, Command: c}}}).Results[0]
	}
	apply(fsm.Ask{}, fsm.UseFormat{Format: fsm.LatestFormat})
	for i := range byte(7) {
		apply(fsm.Ask{}, fsm.NodeJoin{Name: "n", Nonce: [16]byte{1, i}})
	}
	apply(fsm.Ask{}, fsm.Acquire{Owner: "bob", Locks: amy.Locks})
	pt := newPendingTest(t)
	pt.acquire()
	sent := pt.route.take()[0]
	queued := apply(sent.Ask, sent.Command)
	pt.pending.Answer(sent.Ask, queued)
	apply(fsm.Ask{}, fsm.Cancel{Tickets: []fsm.Ticket{queued.Ticket}, By: "root"})

	states := pt.pending.ClaimStates()
	states[0].ReadFrom(m)
	pt.pending.Reconcile(states)
	pt.wantSent("after the cancel")
	pt.wantTold("after the cancel", "answer queued 0", "withdrawn 0")
}

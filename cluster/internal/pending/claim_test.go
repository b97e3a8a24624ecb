package pending

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
)

// A node joins again, finds that its waiter was granted, and renews the hold. Then the client's
// connection to this node closes. If the client has got the same hold through another node, its
// job runs, and the hold must stay. Otherwise the hold must end.
func TestUndoAfterARejoinEndsOnlyAHoldThatNobodyUses(t *testing.T) {
	for _, moves := range []string{"never", "before the renewal", "after the renewal"} {
		t.Run("the client moves "+moves, func(t *testing.T) {
			m := fsm.New()
			apply := func(p fsm.Proposal) fsm.Result {
				return m.Apply(fsm.Entry{Proposals: []fsm.Proposal{p}}).Results[0]
			}
			pt := &pendingTest{t: t, pending: New("n"), route: &recordingRoute{}}
			serve := func() {
				for sent := pt.route.take(); len(sent) > 0; sent = pt.route.take() {
					for _, p := range sent {
						pt.pending.Answer(p.Ask, apply(p))
					}
				}
			}
			request := amy
			request.Turn = 1
			move := func(when string) {
				if when == moves {
					again := request
					again.Turn++
					other := apply(fsm.Proposal{Command: fsm.NodeJoin{Name: "other"}}).Node
					if res := apply(fsm.Proposal{Ask: fsm.Ask{Node: other, Seq: 1}, Floor: 1, Command: again}); res.Code != fsm.Granted {
						t.Fatalf("the other node got %v, want a grant", res.Code)
					}
				}
			}
			pt.pending.SetRoute(pt.route)
			c := pt.pending.NewClaim(pt.notify)
			pt.pending.Add(&Call{Command: request, Claim: c})
			serve()
			pt.event(evNodeGone, pt.pending.node, 99)
			serve()
			table := pt.pending.ClaimStates()
			table[0].ReadFrom(m)
			pt.pending.Reconcile(table)
			if !c.renewed {
				t.Fatal("the node does not renew the hold")
			}
			move("before the renewal")
			serve()
			move("after the renewal")
			c.Cancel()
			serve()
			if held, want := m.Hold(table[0].Fence) != nil, moves != "never"; held != want {
				t.Errorf("got held = %v, want %v", held, want)
			}
		})
	}
}

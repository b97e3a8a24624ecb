package pending

import (
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// A node joins again, finds that its waiter was granted, and renews the hold. Then the client's
// connection to this node closes. If the client has got the same hold through another node, its
// job runs, and the hold must stay. Otherwise the hold must end.
func TestUndoAfterARejoinEndsOnlyAHoldThatNobodyUses(t *testing.T) {
	for _, moves := range []string{"never", "before the renewal", "after the renewal"} {
		t.Run("the client moves "+moves, func(t *testing.T) {
			pt := newTableTest(t)
			request := amy
			request.Turn = 1
			move := func(when string) {
				if when == moves {
					again := request
					again.Turn++
					other := pt.apply(schema.Proposal{Command: schema.NodeJoin{Name: "other"}}).Node
					if res := pt.apply(schema.Proposal{Ask: schema.Ask{Node: other, Seq: 1}, Floor: 1, Command: again}); res.Code != schema.Granted {
						t.Fatalf("the other node got %v, want a grant", res.Code)
					}
				}
			}
			pt.pending.SetRoute(pt.route)
			c := pt.pending.NewClaim(pt.notify)
			pt.pending.Add(&Call{Command: request, Claim: c})
			pt.serve()
			pt.event(evNodeGone, pt.pending.node, 99)
			pt.serve()
			table := pt.pending.ClaimStates()
			table[0].ReadFrom(&pt.table.View)
			pt.pending.Reconcile(table)
			if !c.renewed {
				t.Fatal("the node does not renew the hold")
			}
			move("before the renewal")
			pt.serve()
			move("after the renewal")
			c.Cancel()
			pt.serve()
			if held, want := pt.table.Hold(table[0].Fence) != nil, moves != "never"; held != want {
				t.Errorf("got held = %v, want %v", held, want)
			}
		})
	}
}

// The leader fails before it answers a renewal that attaches to a hold. Before the next leader gets the second
// copy, another node's renewal takes the hold over, or the hold ends. Only the latter is a loss.
func TestRepeatedRenewalReportsOnlyATrueLoss(t *testing.T) {
	attach := schema.Renew{Owner: amy.Owner, Fence: 1, Attach: true}
	for _, c := range []struct {
		name      string
		meanwhile schema.Command
		rejoins   bool // the node renews by itself, and not for a client's RENEW
		want      []string
	}{
		{"taken over", attach, false, []string{"answer done"}},
		{"ended", schema.Break{Locks: amy.Locks, Now: true}, false, []string{"answer not-held"}},
		{"taken over after a rejoin", attach, true, nil},
		{"ended after a rejoin", schema.Break{Locks: amy.Locks, Now: true}, true, []string{"released 1"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			pt := newTableTest(t)
			pt.apply(schema.Proposal{Command: schema.UseFormat{Format: schema.LatestFormat}})
			pt.pending.SetRoute(pt.route)
			pt.pending.Add(&Call{Command: amy, Claim: pt.pending.NewClaim(pt.notify)})
			pt.serve()
			if c.rejoins {
				pt.event(evNodeGone, pt.pending.node, 99)
				pt.serve()
				table := pt.pending.ClaimStates()
				table[0].ReadFrom(&pt.table.View)
				pt.pending.Reconcile(table)
			} else {
				pt.pending.Add(&Call{Command: attach, Claim: pt.pending.AttachedClaim(amy.Owner, 1, pt.notify), Finish: func(_ schema.Ask, res schema.Result) {
					pt.told = append(pt.told, "answer "+res.Code.String())
				}})
			}
			pt.apply(pt.route.take()[0])
			other := pt.apply(schema.Proposal{Command: schema.NodeJoin{Name: "other"}}).Node
			pt.apply(schema.Proposal{Ask: schema.Ask{Node: other, Seq: 1}, Floor: 1, Command: c.meanwhile})
			pt.pending.SetRoute(pt.route)
			pt.serve()
			if !slices.Equal(pt.told, c.want) {
				t.Errorf("the client got %q, want %q", pt.told, c.want)
			}
		})
	}
}

// tableTest is a pendingTest whose proposals a real table answers.
type tableTest struct {
	*pendingTest
	table *fsm.Machine
}

func newTableTest(t *testing.T) tableTest {
	return tableTest{&pendingTest{t: t, pending: New("n"), route: &recordingRoute{}}, fsm.New()}
}

func (pt tableTest) apply(p schema.Proposal) schema.Result {
	return pt.table.Apply(schema.Entry{Proposals: []schema.Proposal{p}}).Results[0]
}

// serve answers all proposals, also those that the answers cause.
func (pt tableTest) serve() {
	for sent := pt.route.take(); len(sent) > 0; sent = pt.route.take() {
		for _, p := range sent {
			pt.pending.Answer(p.Ask, pt.apply(p))
		}
	}
}

// A node that has joined again renews its holds. That renewal can be late too.
func TestRejoinedNodeLeavesAHoldThatHasMovedMeanwhile(t *testing.T) {
	pt := newTableTest(t)
	pt.apply(schema.Proposal{Command: schema.UseFormat{Format: schema.LatestFormat}})
	pt.pending.SetRoute(pt.route)
	var told schema.EventKind
	pt.pending.Add(&Call{Command: amy, Claim: pt.pending.NewClaim(func(e schema.Event) { told = e.Kind })})
	pt.serve()
	pt.event(evNodeGone, pt.pending.node, 99)
	pt.serve()
	table := pt.pending.ClaimStates()
	table[0].ReadFrom(&pt.table.View)
	pt.pending.Reconcile(table)
	fence := table[0].Fence
	moved := schema.Ask{Node: pt.apply(schema.Proposal{Command: schema.NodeJoin{Name: "other", Nonce: [16]byte{9}}}).Node, Seq: 1}
	pt.apply(schema.Proposal{Ask: moved, Floor: 1, Command: schema.Renew{Owner: amy.Owner, Fence: fence, Attach: true, Sent: 300}})
	pt.serve()
	got := pt.table.Hold(fence).Ask
	if got != moved || told != schema.EventSuperseded {
		t.Errorf("the hold is at %v, and the former connection hears %v; want %v, and no loss", got, told, moved)
	}
}

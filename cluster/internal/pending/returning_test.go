package pending

import (
	"fmt"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

type listRoute struct{ sent []schema.Proposal }

func (r *listRoute) Send(p schema.Proposal) { r.sent = append(r.sent, p) }

func TestOtherCommandsOvertakeReturningWaiters(t *testing.T) {
	const waiters, cancelled = 3 * maxReturning, 2 * maxReturning
	p, route := New("n"), new(listRoute)
	p.Answer(schema.Ask{}, schema.Result{Node: 1})
	p.SetRoute(route)
	var claims []*Claim
	for i := range waiters {
		claims = append(claims, p.NewClaim(func(schema.Event) {}))
		p.Add(&Call{Command: schema.Acquire{Owner: fmt.Sprint(i), Locks: []string{"a"}, Block: true, Turn: 2}, Claim: claims[i]})
	}
	p.Add(&Call{Command: schema.Acquire{Owner: "new", Locks: []string{"b"}, Block: true, Turn: 1}, Claim: p.NewClaim(func(schema.Event) {})})
	claims[cancelled].Cancel()
	if len(route.sent) != maxReturning+1 || route.sent[maxReturning].Command.(schema.Acquire).Owner != "new" {
		t.Fatalf("%d commands were sent, want %d waiters and the new request", len(route.sent), maxReturning)
	}

	// The others follow in their order, also in a new incarnation.
	p.GivenUp(1)
	route.sent = nil
	p.Answer(schema.Ask{}, schema.Result{Node: 2})
	next := 0
	for i := 0; i < len(route.sent); i++ {
		if open := len(route.sent) - i; open > maxReturning+1 {
			t.Fatalf("%d commands are unanswered", open)
		}
		p.Answer(route.sent[i].Ask, schema.Result{Code: schema.Queued})
		if next == cancelled {
			next++
		}
		switch owner := route.sent[i].Command.(schema.Acquire).Owner; owner {
		case "new":
		case fmt.Sprint(next):
			next++
		default:
			t.Fatalf("got waiter %s, want %d", owner, next)
		}
	}
	if next != waiters {
		t.Errorf("the waiters from %d on were never sent", next)
	}
}

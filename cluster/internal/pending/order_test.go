package pending

import (
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/pace"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestNewRequestsWaitInTheirOrderWhileRunningJobsPass(t *testing.T) {
	for name, ahead := range map[string]int{"late answers": 1, "full window": pace.WindowSize} {
		synctest.Test(t, func(t *testing.T) {
			p, route := New("n"), new(listRoute)
			p.Answer(schema.Ask{}, schema.Result{Node: 1})
			p.SetRoute(route)
			add := func(command schema.Command) *Call {
				c := &Call{Command: command}
				if _, asks := command.(schema.Acquire); asks {
					c.Claim = p.NewClaim(func(schema.Event) {})
				}
				p.Add(c)
				return c
			}
			expect := func(calls ...*Call) {
				t.Helper()
				var got, want []schema.Command
				for _, sent := range route.sent[ahead:] {
					got = append(got, sent.Command)
				}
				for _, c := range calls {
					want = append(want, c.Command)
				}
				if !reflect.DeepEqual(got, want) {
					t.Fatalf("%s: sent %v, want %v", name, got, want)
				}
			}
			for i := range ahead {
				add(schema.Acquire{Owner: fmt.Sprint(i)})
			}
			if ahead == 1 {
				time.Sleep(pace.WindowPatience)
			}
			first, byName := add(schema.Acquire{Owner: "first"}), add(schema.Release{Owner: "first"})
			add(schema.Acquire{Owner: "gone"}).Claim.Cancel()
			p.Abandon(add(schema.Break{}))
			second, renewal, release := add(schema.Acquire{Owner: "second"}), add(schema.Renew{Fence: 1}), add(schema.Release{Fence: 2})
			expect(renewal, release)
			for i := range ahead {
				p.Answer(route.sent[i].Ask, schema.Result{Code: schema.Busy})
			}
			expect(renewal, release, first, byName, second)
		})
	}
}

func TestOrdersOutagesAndNotesOfJobsDoNotWaitForNewRequests(t *testing.T) {
	p, route := New("n"), new(listRoute)
	p.Answer(schema.Ask{}, schema.Result{Node: 1})
	p.SetRoute(route)
	for range pace.WindowSize + 1 {
		p.Add(&Call{Command: schema.Acquire{}, Claim: p.NewClaim(func(schema.Event) {})})
	}
	for _, command := range []schema.Command{
		schema.OrderOpen{},
		schema.OrderReport{},
		schema.OrderEnd{},
		schema.NodeReturned{},
		schema.Move{},
		schema.HangUp{},
		schema.NoteOutside{},
		schema.Output{},
	} {
		p.Add(&Call{Command: command})
		if !reflect.DeepEqual(route.sent[len(route.sent)-1].Command, command) {
			t.Errorf("%T was not sent", command)
		}
	}
}

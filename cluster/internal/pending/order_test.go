package pending

import (
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/pace"
	"github.com/lockerd/lockerd/fsm"
)

func TestNewRequestsWaitInTheirOrderWhileRunningJobsPass(t *testing.T) {
	for name, ahead := range map[string]int{"late answers": 1, "full window": pace.WindowSize} {
		synctest.Test(t, func(t *testing.T) {
			p, route := New("n"), new(listRoute)
			p.Answer(fsm.Ask{}, fsm.Result{Node: 1})
			p.SetRoute(route)
			add := func(command fsm.Command) *Call {
				c := &Call{Command: command}
				if _, asks := command.(fsm.Acquire); asks {
					c.Claim = p.NewClaim(func(fsm.Event) {})
				}
				p.Add(c)
				return c
			}
			expect := func(calls ...*Call) {
				t.Helper()
				var got, want []fsm.Command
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
				add(fsm.Acquire{Owner: fmt.Sprint(i)})
			}
			if ahead == 1 {
				time.Sleep(pace.WindowPatience)
			}
			first, byName := add(fsm.Acquire{Owner: "first"}), add(fsm.Release{Owner: "first"})
			add(fsm.Acquire{Owner: "gone"}).Claim.Cancel()
			p.Abandon(add(fsm.Break{}))
			second, renewal, release := add(fsm.Acquire{Owner: "second"}), add(fsm.Renew{Fence: 1}), add(fsm.Release{Fence: 2})
			expect(renewal, release)
			for i := range ahead {
				p.Answer(route.sent[i].Ask, fsm.Result{Code: fsm.Busy})
			}
			expect(renewal, release, first, byName, second)
		})
	}
}

func TestOrdersOutagesAndNotesOfJobsDoNotWaitForNewRequests(t *testing.T) {
	p, route := New("n"), new(listRoute)
	p.Answer(fsm.Ask{}, fsm.Result{Node: 1})
	p.SetRoute(route)
	for range pace.WindowSize + 1 {
		p.Add(&Call{Command: fsm.Acquire{}, Claim: p.NewClaim(func(fsm.Event) {})})
	}
	for _, command := range []fsm.Command{
		fsm.OrderOpen{},
		fsm.OrderReport{},
		fsm.OrderEnd{},
		fsm.NodeReturned{},
		fsm.Move{},
		fsm.HangUp{},
		fsm.NoteOutside{},
		fsm.Output{},
	} {
		p.Add(&Call{Command: command})
		if !reflect.DeepEqual(route.sent[len(route.sent)-1].Command, command) {
			t.Errorf("%T was not sent", command)
		}
	}
}

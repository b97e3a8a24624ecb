package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// TestEveryNodeKnowsWhyAHoldEnded ends a hold through one node. As soon as that node has
// answered, every server and agent can tell the cause.
func TestEveryNodeKnowsWhyAHoldEnded(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		s.leader()
		s.configure = simAgent
		nodes := []*Node{s.start("agent"), s.nodes["n1"], s.nodes["n2"], s.nodes["n3"]}
		for i, n := range nodes {
			for _, end := range []struct {
				command func(fsm.Fence) fsm.Command
				want    fsm.Cause
			}{
				{func(f fsm.Fence) fsm.Command { return fsm.Release{Fence: f} }, fsm.CauseOwner},
				{func(f fsm.Fence) fsm.Command { return fsm.Break{Locks: []string{"x"}, Fence: f, By: "bob"} }, fsm.CauseBroken},
			} {
				_, held, err := n.Acquire(ctx, fsm.Acquire{Owner: "ann", Locks: []string{"x"}}, func(fsm.Event) {})
				if err != nil || held.Code != fsm.Granted {
					t.Fatalf("got %+v, %v; want granted", held, err)
				}
				if got, err := nodes[(i+1)%len(nodes)].Ended(ctx, held.Fence); err != nil || got != fsm.CauseNone {
					t.Errorf("while it is held: got cause %v, %v; want none", got, err)
				}
				if res, err := n.Submit(ctx, end.command(held.Fence)); err != nil || res.Code != fsm.Done {
					t.Fatalf("got %+v, %v; want done", res, err)
				}
				for _, o := range nodes {
					if got, err := o.Ended(ctx, held.Fence); err != nil || got != end.want {
						t.Errorf("%s: got cause %v, %v; want %v", o.Name(), got, err, end.want)
					}
				}
			}
		}
	})
}

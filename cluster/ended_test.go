package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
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
				command func(schema.Fence) schema.Command
				want    schema.Cause
			}{
				{func(f schema.Fence) schema.Command { return schema.Release{Fence: f} }, schema.CauseOwner},
				{func(f schema.Fence) schema.Command { return schema.Break{Locks: []string{"x"}, Fence: f, By: "bob"} }, schema.CauseBroken},
			} {
				_, held, err := n.Acquire(ctx, schema.Acquire{Owner: "ann", Locks: []string{"x"}}, func(schema.Event) {})
				if err != nil || held.Code != schema.Granted {
					t.Fatalf("got %+v, %v; want granted", held, err)
				}
				if got, err := nodes[(i+1)%len(nodes)].Ended(ctx, held.Fence); err != nil || got != schema.CauseNone {
					t.Errorf("while it is held: got cause %v, %v; want none", got, err)
				}
				if res, err := n.Submit(ctx, end.command(held.Fence)); err != nil || res.Code != schema.Done {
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

package cluster

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/fsm/schema"
)

// TestSimulatedReleaseOfUnknownEffect isolates a node that waits for the answer to a release.
// The node stays isolated until the table has dropped its incarnation. When the node has joined
// again, it repeats the release, and may hear that nothing is held. It then cannot tell whether
// the first release ended the hold, or somebody else broke the lock. The node may confirm the
// release to a client only if the client certainly held the lock until the release.
func TestSimulatedReleaseOfUnknownEffect(t *testing.T) {
	tests := []struct {
		name    string
		arrives bool // the first request reaches the leader, and only its answer is lost
		broken  bool // another user breaks the lock
	}{
		{"it was released", true, false},
		{"it was broken before", false, true},
		{"it is still held", false, false},
	}
	for _, tt := range tests {
		for _, agent := range []bool{false, true} {
			t.Run(tt.name, func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					s := newSim(t, 3)
					defer s.close()
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					defer cancel()
					leader, n := s.leader(), s.follower()
					if agent {
						s.configure = simAgent
						n = s.start("agent")
					}
					_, held, err := n.Acquire(ctx, schema.Acquire{Owner: "ann", Locks: []string{"x"}}, func(schema.Event) {})
					if err != nil || held.Code != schema.Granted {
						t.Fatalf("got %+v, %v; want granted", held, err)
					}
					release := schema.Release{Fence: held.Fence}
					if tt.arrives {
						// Enqueue the first request directly at the leader. Give it the
						// sequence number that n.Submit will use below.
						state := n.pending.State()
						p := schema.Proposal{Ask: state.Next, Floor: state.Floor, Command: release}
						leader.router.leading.Load().Enqueue(p, func(schema.Result, error) {})
					}
					s.net.Isolate(n.Name() + ":1")
					type answer struct {
						res schema.Result
						err error
					}
					answered := make(chan answer, 1)
					go func() {
						res, err := n.Submit(ctx, release)
						answered <- answer{res, err}
					}()
					if tt.broken {
						if res, err := leader.Submit(ctx, schema.Break{Locks: []string{"x"}, Fence: held.Fence, By: "bob"}); err != nil || res.Code != schema.Done {
							t.Fatalf("got %+v, %v; want done", res, err)
						}
					}
					old := n.pending.Incarnation()
					for leader.knows(old) {
						time.Sleep(100 * time.Millisecond)
					}
					s.net.Heal()
					got := <-answered
					if n.pending.Incarnation() == old {
						t.Error("the node has not joined again")
					}
					switch sure := !tt.arrives && !tt.broken; {
					case sure && (got.err != nil || got.res.Code != schema.Done):
						t.Errorf("held until the release: got %+v, %v; want done", got.res, got.err)
					case !sure && !errors.Is(got.err, clientport.ErrUnsure):
						t.Errorf("got %v, %v; want %v", got.res.Code, got.err, clientport.ErrUnsure)
					}
				})
			})
		}
	}
}

package cluster

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/fsm"
)

// TestSimulatedReadBehindAFollower has a follower apply a grant before the leader does. The
// follower tells the new owner at once. From then on, no read may show the old owner.
func TestSimulatedReadBehindAFollower(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		ctx := t.Context()
		leader, f := s.leader(), s.follower()
		lock := func(owner, name string) fsm.Acquire {
			return fsm.Acquire{Owner: owner, Locks: []string{name}, Block: true}
		}
		if res, err := leader.Submit(ctx, lock("amy", "x")); err != nil || res.Code != fsm.Granted {
			t.Fatalf("got %+v, %v; want granted", res, err)
		}
		told := make(chan struct{})
		_, res, err := f.Acquire(ctx, lock("bob", "x"), func(e fsm.Event) {
			if e.Kind == fsm.EventGranted {
				close(told)
			}
		})
		if err != nil || res.Code != fsm.Queued {
			t.Fatalf("got %+v, %v; want queued", res, err)
		}

		// The leader's table hangs after it has applied the next entry.
		hung, gate := make(chan struct{}, 1), make(chan struct{})
		applied := leader.server.replica.Hooks.Applied
		leader.server.replica.Hooks.Applied = func(o fsm.Outcome, size int) {
			applied(o, size)
			select {
			case hung <- struct{}{}:
			default:
			}
			<-gate
		}
		term := leader.router.leading.Load()
		term.raft.Apply(term.entry(nil), 0) // not through the proposer, which would wait for the result
		<-hung
		go func() { _, _ = leader.Submit(ctx, fsm.Release{Owner: "amy", Locks: []string{"x"}}) }()
		<-told
		read := make(chan fsm.Result, 1)
		go func() {
			res, err := leader.Status(ctx, "bob", []string{"x"})
			if err != nil {
				t.Error(err)
			}
			read <- res
		}()
		time.Sleep(100 * time.Millisecond) // time for a wrong answer
		close(gate)
		if res := <-read; res.Code != fsm.Granted {
			t.Errorf("after the grant, bob reads %+v, want granted", res)
		}
	})
}

// An agent that has missed events reads the states of its claims from a server. Names of any bytes
// must come back unchanged, because the agent passes them on to its clients.
func TestSimulatedAgentReadsClaimsWithNamesInAnyEncoding(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		s.leader()
		s.configure = simAgent
		agent := s.start("agent")
		for _, name := range []string{"caf\xe9", "café", "caf\uefe9"} {
			request := fsm.Acquire{Owner: name, Locks: []string{name}}
			claim, held, err := agent.Acquire(t.Context(), request, func(fsm.Event) {})
			if err != nil || held.Code != fsm.Granted {
				t.Fatalf("got %+v, %v; want granted", held, err)
			}
			state, _ := agent.pending.StateOf(claim)
			list := []pending.ClaimState{{Ask: state.Ask, Owner: name, Locks: request.Locks}}
			err = agent.role.readClaimStates(t.Context(), list)
			if got := list[0]; err != nil || got.Fence != held.Fence || got.Owner != name || len(got.Locks) != 1 || got.Locks[0] != name {
				t.Errorf("%q: got %#v, %v; want the same names, and fence %d", name, got, err, held.Fence)
			}
		}
	})
}

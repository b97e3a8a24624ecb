package cluster

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/internal/conn/seek"
)

func TestSimulatedStatusWarnsOfFollowersThatCannotReachEachOther(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 5)
		defer s.close()
		leader := s.leader()
		var followers []string
		for _, p := range s.peers {
			if p.ID != leader.self.id {
				followers = append(followers, p.ID)
			}
		}
		expect := func(when, severity string) {
			time.Sleep(2 * peerwire.GreetTimeout)
			for _, n := range []*Node{leader, s.nodes[followers[2]]} {
				got := finding(t, n, "cannot reach")
				if got.Severity != severity {
					t.Errorf("%s: %s finds %+v, want the severity %q", when, n.self.id, got, severity)
				}
			}
		}
		s.net.Cut(s.addr(followers[0]), s.addr(followers[1]))
		expect("after the cut", api.Warning)
		s.net.Heal()
		expect("after the repair", "")
		s.net.Isolate(s.addr(followers[0]))
		expect("with a server that nobody reaches", "")
		s.net.Heal()
	})
}

// lockctl gives its own host's node only a short time for a status. Then it turns to others, where root has fewer rights.
func TestSimulatedStatusDoesNotWaitForASilentFollower(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		s.leader()
		time.Sleep(2 * peerwire.GreetTimeout)
		silent := s.follower()
		s.net.Isolate(s.addr(silent.self.id))
		defer s.net.Heal()
		for cut := time.Now(); time.Since(cut) < 2*peerwire.PingTimeout; time.Sleep(peerwire.PingInterval / 2) {
			for _, n := range s.nodes {
				if n == silent {
					continue
				}
				ctx, cancel := context.WithTimeout(t.Context(), seek.Stagger)
				_, err := n.Report(ctx, false)
				err = cmp.Or(err, ctx.Err())
				cancel()
				if err != nil {
					t.Fatalf("%v after the cut, the status of %s fails: %v", time.Since(cut), n.Name(), err)
				}
			}
		}
	})
}

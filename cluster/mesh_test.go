package cluster

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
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
			time.Sleep(2 * greetTimeout)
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

package cluster

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// Raft takes the answer of a learner for a vote. A busy loop would stop the virtual time, so this test would hang.
func TestSimulatedReadWaitsForVotersWhileALearnerAnswers(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		leader := s.leader()
		time.Sleep(2 * time.Second)
		var followers []string
		for _, p := range s.peers {
			if p.ID != leader.Name() {
				followers = append(followers, p.ID)
			}
		}
		lead := leader.router.leading.Load()
		must(t, leader.server.raft.DemoteVoter(raft.ServerID(followers[0]), 0, 0).Error())
		s.net.Isolate(s.addr(followers[1]))
		if err := lead.verifyLeader(); err == nil {
			t.Error("a learner has confirmed the leader")
		}
		s.net.Heal()
	})
}

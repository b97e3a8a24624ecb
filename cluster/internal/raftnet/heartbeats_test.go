package raftnet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestHeartbeatsWhileRaftWaitsForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		go f.accepts(5, &raft.Log{Index: 1, Term: 5, Type: raft.LogNoop})
		synctest.Wait()
		for range 3 {
			if !f.accepts(5) {
				t.Error("a heartbeat of the current term was not accepted")
			}
		}

		later := make(chan bool, 1)
		go func() { later <- f.accepts(6) }()
		synctest.Wait()
		if term := f.CurrentTerm(); term != 5 || len(later) > 0 {
			t.Errorf("a heartbeat of term 6 was handled beside Raft's main loop: the term is %d", term)
		}
		close(f.log.goOn)
		if !<-later || f.CurrentTerm() != 6 {
			t.Errorf("got term %d after the append, want 6 and an accepted heartbeat", f.CurrentTerm())
		}
		if f.accepts(5) {
			t.Error("a heartbeat of an earlier term was accepted")
		}
	})
}

func TestHeartbeatsKeepTheLeaderKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		for range 100 {
			f.accepts(5)
			time.Sleep(raft.DefaultConfig().HeartbeatTimeout / 10)
			if leader, term := Leader(f.Raft); leader.ID != "leader" || term != 5 {
				t.Fatalf("got leader %q in term %d, want \"leader\" in term 5", leader.ID, term)
			}
		}
	})
}

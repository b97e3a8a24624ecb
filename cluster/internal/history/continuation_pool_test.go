package history

import (
	"fmt"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// namedInPool returns the request of a job with checkpoints, which has a lock of its own and a slot of cpu.
func namedInPool(name, host string) schema.Acquire {
	a := command("ann", name)
	a.Owner, a.Process.Host, a.Command, a.Block = fmt.Sprintf("%s_%d_ann", host, len(name)), host, "python3", true
	a.Locks, a.Choice = []string{"cpu", name}, schema.All
	a.Amounts = []schema.Amount{{Take: 1, Count: 4}, {}}
	a.Job, a.Notice, a.Failover = schema.Job{Reports: true, Resumes: true}, 1000, 60_000
	return a
}

// wantMovedTo checks where the job of a run goes on, by the lists of these locks.
func (s *server) wantMovedTo(fence schema.Fence, host string, locks ...string) {
	s.t.Helper()
	for _, lock := range locks {
		p, err := s.indexReader().Jobs(s.t.Context(), JobQuery{Lock: []byte(lock), Recent: true})
		s.must(err)
		got := "no such run"
		for _, r := range p.Jobs[0].Recent {
			if r.Fence == uint64(fence) {
				got = r.MovedTo
			}
		}
		if got != host {
			s.t.Errorf("%s: the job of run %d has moved to %q, want %q", lock, fence, got, host)
		}
	}
}

// passTime lets all hosts be silent for longer than the failover time.
func (s *server) passTime() {
	for range 30 {
		time.Sleep(10 * time.Second)
		s.do(schema.Tick{})
	}
}

// continueOn lets the job of a silent holder fail over to a host, and restores it there.
func (s *server) continueOn(name, host string) schema.Fence {
	a := namedInPool(name, host)
	s.do(a)
	s.passTime()
	fence := s.m.Holders(name)[0].Fence
	s.do(schema.NoteCheckpoint{Owner: a.Owner, Fence: fence, Turn: 1, Continues: true})
	return fence
}

func TestPoolTellsItsNamedJobsApart(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		lost, saved := s.do(namedInPool("load", "h1")).Fence, s.do(namedInPool("sim", "h1")).Fence
		s.do(namedInPool("load", "h2"))
		next := s.continueOn("sim", "h2")
		check := func() {
			s.wantMovedTo(lost, "", "load", "cpu")
			s.wantMovedTo(saved, "h2", "sim", "cpu")
		}
		check()
		s.do(schema.Release{Fence: next, Exit: schema.Exited(0)}, schema.Release{Fence: s.m.Holders("load")[0].Fence, Exit: schema.Exited(71)})
		check()
	})
}

func TestRunStaysContinuedIfTheNextHostIsSilent(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		first := s.do(namedInPool("sim", "h1")).Fence
		s.continueOn("sim", "h2")
		s.passTime()
		s.wantMovedTo(first, "h2", "sim")
		p, err := s.indexReader().Jobs(s.t.Context(), JobQuery{Lock: []byte("sim")})
		s.must(err)
		if p.Jobs[0].OverdueHost != "h2" {
			s.t.Errorf("the job is not in doubt: %+v", p.Jobs[0])
		}
		s.checkSummary()
	})
}

package hosts

import (
	"fmt"
	"testing"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/explain"
	"github.com/lockerd/lockerd/internal/tie"
)

func TestTiesShowWhatKeepsAHold(t *testing.T) {
	open := TieReport{Sight: tie.Sight{Open: tie.Whole}, Holder: tie.Holder{Connected: true}}
	scene(t, "a child", func(s *site) {
		s.ties = map[fsm.Fence]TieReport{1: open}
		s.take("a", "desk", "1")
		s.pass(10)
		s.want("a")
		for _, connected := range []bool{false, true} {
			s.ties = map[fsm.Fence]TieReport{1: {Sight: open.Sight, Holder: tie.Holder{Connected: connected}}}
			s.pass(10)
			if got := s.m.Hold(1).KeptBy(); (got == explain.Heirs) == connected {
				s.Errorf("with a connection: %v, the hold is kept by %q", connected, got)
			}
		}
		s.want("a")
	})
	scene(t, "many holds take turns", func(s *site) {
		const holds = 2*steadyPerRound + 1
		s.ties = make(map[fsm.Fence]TieReport)
		for i := range holds {
			s.ties[fsm.Fence(i+1)] = TieReport{Sight: open.Sight}
			a := fsm.Acquire{Owner: "ann", Locks: []string{fmt.Sprint(i)}, Autounlock: true, Lease: 1e6, Process: fsm.Process{Host: "desk", PID: 7}}
			s.m.Apply(fsm.Entry{Proposals: []fsm.Proposal{{Command: a}}})
		}
		s.pass(4)
		if len(s.watch.ties.gone) != holds {
			s.Errorf("the leader has asked about %d of %d holds", len(s.watch.ties.gone), holds)
		}
	})
}

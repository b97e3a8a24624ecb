package hostwatch

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/evidence"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/explain"
	"github.com/lockerd/lockerd/internal/tie"
)

func TestTiesShowWhatKeepsAHold(t *testing.T) {
	open := evidence.TieReport{Sight: tie.Sight{Open: tie.Whole}, Holder: tie.Holder{Connected: true}}
	scene(t, "a child", func(s *site) {
		s.ties = map[fsm.Fence]evidence.TieReport{1: open}
		s.take("a", "desk", "1")
		s.pass(10)
		s.want("a")
		for _, connected := range []bool{false, true} {
			s.ties = map[fsm.Fence]evidence.TieReport{1: {Sight: open.Sight, Holder: tie.Holder{Connected: connected}}}
			s.pass(10)
			if got := s.m.Hold(1).KeptBy(); (got == explain.Heirs) == connected {
				s.Errorf("with a connection: %v, the hold is kept by %q", connected, got)
			}
		}
		s.want("a")
	})
}

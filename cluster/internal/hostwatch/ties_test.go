package hostwatch

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/evidence"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/tie"
)

func TestTiesShowWhatKeepsAHold(t *testing.T) {
	open := evidence.TieReport{Observation: tie.Observation{Open: tie.Whole}, Holder: tie.Holder{Connected: true}}
	scene(t, "a child", func(s *site) {
		s.ties = map[schema.Fence]evidence.TieReport{1: open}
		s.take("a", "desk", "1")
		s.pass(10)
		s.want("a")
		for _, connected := range []bool{false, true} {
			s.ties = map[schema.Fence]evidence.TieReport{1: {Observation: open.Observation, Holder: tie.Holder{Connected: connected}}}
			s.pass(10)
			if got := s.m.Hold(1).KeptForChild(); got == connected {
				s.Errorf("with a connection: %v, the hold is kept for a child: %v", connected, got)
			}
		}
		s.want("a")
	})
}

func TestTheEndOfADeputyOnlyStrands(t *testing.T) {
	closed := tie.Observation{Closed: tie.Partial}
	for name, c := range map[string]struct {
		report   evidence.TieReport
		work     string
		stranded bool
	}{
		"all are killed":       {evidence.TieReport{Observation: closed}, "container", true},
		"no work is left":      {evidence.TieReport{Observation: closed}, "", false},
		"the holder lives":     {evidence.TieReport{Observation: closed, Holder: tie.Holder{Connected: true}}, "container", false},
		"the host is cut off":  {evidence.TieReport{Observation: tie.Observation{Open: tie.Partial}}, "container", false},
		"the ties were broken": {evidence.TieReport{}, "container", false},
	} {
		scene(t, name, func(s *site) {
			s.take("a", "desk", "1")
			s.apply(schema.NoteOutside{Owner: "desk1", Fence: 1, Turn: 1, Text: c.work})
			s.ties = map[schema.Fence]evidence.TieReport{1: c.report}
			s.pass(10)
			if h := s.m.Hold(1); h == nil || h.Stranded() != c.stranded || h.KeptForChild() {
				s.Errorf("got the hold %+v, want one that is stranded: %v", h, c.stranded)
			}
		})
	}
}

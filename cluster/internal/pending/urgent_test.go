package pending

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
)

func TestRenewalPassesNoCommandThatItUndoes(t *testing.T) {
	for _, c := range []fsm.Command{fsm.HangUp{}, fsm.NoteGone{}} {
		if IsUrgent(c) != IsUrgent(fsm.Renew{}) {
			t.Errorf("a Renew and a %T can change places, so a living holder would count as gone", c)
		}
	}
}

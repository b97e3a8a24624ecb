package pending

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestRenewalPassesNoCommandThatItUndoes(t *testing.T) {
	for _, c := range []schema.Command{schema.HangUp{}, schema.NoteGone{}} {
		if IsUrgent(c) != IsUrgent(schema.Renew{}) {
			t.Errorf("a Renew and a %T can change places, so a living holder would count as gone", c)
		}
	}
}

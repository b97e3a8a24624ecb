package movewarning

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

func TestAScriptIsWarnedOnceWheneverItsLockMayMove(t *testing.T) {
	var signals int
	w := &Warner{MoveAfter: time.Hour, Signal: func() { signals++ }}
	for _, step := range []struct {
		name    string
		left    time.Duration // of a new term; 0 keeps the term
		moved   bool
		signals int
	}{
		{"the servers answer", time.Hour, false, 0},
		{"an outage", time.Minute, false, 1},
		{"it goes on", 0, false, 0},
		{"an answer that comes too late", time.Minute, false, 0},
		{"the servers are back", time.Hour, false, 0},
		{"a second outage", time.Minute, false, 1},
		{"a move after the warning", 0, true, 0},
		{"a move while the clock stood still", time.Hour, true, 1},
		{"the same move again", 0, true, 0},
	} {
		signals = 0
		if step.left != 0 {
			w.Renewed(locker.Clock() + step.left)
		}
		w.WarnIfDue()
		if step.moved {
			w.Warn()
		}
		if signals != step.signals {
			t.Errorf("%s: got %d signals, want %d", step.name, signals, step.signals)
		}
	}
}

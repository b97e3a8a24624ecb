package feed

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
)

// TestEndingsAreForgotten records the cause of one ended hold, and then the cause of a later
// hold that has the same index in the ring. A cause must never be reported for another hold.
func TestEndingsAreForgotten(t *testing.T) {
	e := NewEndings()
	e.Note([]fsm.Event{{Kind: fsm.EventReleased, Fence: 5, Cause: fsm.CauseLimit}, {Kind: fsm.EventGranted, Fence: 6}})
	for f, want := range map[fsm.Fence]fsm.Cause{0: 0, 5: fsm.CauseLimit, 6: 0, 5 + rememberedEnds: 0} {
		if got := e.Cause(f); got != want {
			t.Errorf("fence %d: got cause %v, want %v", f, got, want)
		}
	}
	e.Note([]fsm.Event{{Kind: fsm.EventReleased, Fence: 5 + rememberedEnds, Cause: fsm.CauseOrder}})
	for f, want := range map[fsm.Fence]fsm.Cause{5: 0, 5 + rememberedEnds: fsm.CauseOrder} {
		if got := e.Cause(f); got != want {
			t.Errorf("after the second end, fence %d: got cause %v, want %v", f, got, want)
		}
	}
}

package feed

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// TestEndingsAreForgotten records the cause of one ended hold, and then the cause of a later
// hold that has the same index in the ring. A cause must never be reported for another hold.
func TestEndingsAreForgotten(t *testing.T) {
	e := NewEndings()
	e.Note([]schema.Event{{Kind: schema.EventReleased, Fence: 5, Cause: schema.CauseLimit}, {Kind: schema.EventGranted, Fence: 6}})
	for f, want := range map[schema.Fence]schema.Cause{0: 0, 5: schema.CauseLimit, 6: 0, 5 + rememberedEnds: 0} {
		if got := e.Cause(f); got != want {
			t.Errorf("fence %d: got cause %v, want %v", f, got, want)
		}
	}
	e.Note([]schema.Event{{Kind: schema.EventReleased, Fence: 5 + rememberedEnds, Cause: schema.CauseOrder}})
	for f, want := range map[schema.Fence]schema.Cause{5: 0, 5 + rememberedEnds: schema.CauseOrder} {
		if got := e.Cause(f); got != want {
			t.Errorf("after the second end, fence %d: got cause %v, want %v", f, got, want)
		}
	}
}

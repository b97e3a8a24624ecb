package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// forgetDeath clears Orphaned, KeptBy, KeptForChild, ReturnBy, GoneAt, Unsure and Stranded.
func forgetDeath(h *schema.Hold) {
	h.SetOrphaned(nil)
	setKept(h, "", "")
	forgetHangUp(h)
	setUnsure(h, "")
	setStranded(h, false)
	setChild(h, false)
}

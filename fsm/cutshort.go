package fsm

import "github.com/lockerd/lockerd/internal/rules/fact"

// restTime is how long the other processes of a job may outlive a command that was cut short, before the checks report them.
const restTime Millis = 30_000

// noteCutShort starts restTime. Only the first note counts, because a job with changing processes sends many.
func (h *Hold) noteCutShort(now Millis) {
	if h.restDue() == 0 && h.stated().Kept == fact.KeptCutShort {
		h.setRestDue(now + restTime)
	}
}

// keptAfter returns what keeps the hold after a note of this kind. A node sees leftovers, but not how the command has ended.
func (h *Hold) keptAfter(noted fact.Kept) fact.Kept {
	if noted == fact.KeptLeftovers && h.stated().Kept == fact.KeptCutShort {
		return fact.KeptCutShort
	}
	return noted
}

func (h *Hold) setRestDue(at Millis) {
	t := h.troubles()
	t.restDue = at
	h.setTrouble(t)
}

// restIsOverdue reports whether processes have kept the hold for restTime after its command was cut short. That stays
// true if a node names them later, although the node does not know how the command has ended.
func (h *Hold) restIsOverdue(now Millis) bool {
	if due := h.restDue(); due == 0 || now < due {
		return false
	}
	kept := h.Facts().Kept
	return kept.BySurvivors() && kept != fact.KeptIntended
}

package schema

// This file says how a claim names the hold that encloses it. See Steps in the comment of package fsm.

// Within returns the fence of the innermost hold inside which this one was asked for, or 0 if it is no step.
// That hold may have ended.
func (h *Hold) Within() Fence {
	if h.trouble == nil {
		return 0
	}
	return h.trouble.within
}

// SetWithin sets the result of [Hold.Within].
func (h *Hold) SetWithin(f Fence) {
	t := h.troubles()
	t.within = f
	h.setTrouble(t)
}

// AsOuter returns the name that the steps of this hold have for it in Extras.Inside.
func (h *Hold) AsOuter() Outer { return Outer{Fence: h.Fence, ID: h.ID} }

// Within returns [Hold.Within] or Wait.Within of the event's claim, or 0. Only the replica that has made the event knows it.
func (e *Event) Within() Fence {
	switch {
	case e.Hold != nil:
		return e.Hold.Within()
	case e.Wait != nil:
		return e.Wait.Within
	}
	return 0
}

package schema

import (
	"iter"
	"slices"
)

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

// FormatAncestors is the first format with Acquire.Ancestors, Paused.Fence and fact.KeptKilled, and in which every
// step that certainly belongs to a job is cancelled with it.
const FormatAncestors = 17

// MaxAncestors bounds Acquire.Ancestors.
const MaxAncestors = 16

// An Ancestor is a process of the request's host and pid namespace. For lockersh --for, the script itself is one too.
type Ancestor struct {
	PID   int32
	Start uint64
	Only  Fence `json:",omitempty"` // its hold, if it has exactly one
}

// Enclosing yields the holds to which a request certainly belongs, apart from those of Inside. The innermost comes first.
func (c *Acquire) Enclosing() iter.Seq[Fence] {
	return func(yield func(Fence) bool) {
		more := c.Within == 0 || yield(c.Within)
		for i := 0; more && i < len(c.Ancestors); i++ {
			more = c.Ancestors[i].Only == 0 || yield(c.Ancestors[i].Only)
		}
	}
}

// nameOutermostJob lets a drain spare the request in format 16, which has only Within.
func (c *Acquire) nameOutermostJob() {
	for _, p := range slices.Backward(c.Ancestors) {
		if c.Within == 0 && len(c.Inside) == 0 {
			c.Within = p.Only
		}
	}
}

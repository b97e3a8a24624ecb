package schema

import (
	"strings"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

// This file encodes the cause of a refusal. The result of a closed format can gain no field, so the end of
// Result.Reason stands for the cause. These words must never change.

// EndingRefusal is the result of a request that repeats the one of h, while h is ending.
func EndingRefusal(h *Hold) Result {
	return Refusal("this owner's hold of " + wire.Brief(h.Locks[0]) + endingSuffix(h.Ending.Cause))
}

// EndingCause returns the cause in an [EndingRefusal], and CauseNone for any other result.
func (r Result) EndingCause() Cause {
	for c := CauseOwner; c <= LastCause && r.Code == Refused; c++ {
		if strings.HasSuffix(r.Reason, endingSuffix(c)) {
			return c
		}
	}
	return CauseNone
}

func endingSuffix(c Cause) string { return " is ending (" + c.String() + "): release it first" }

package schema

import (
	"math"
	"strings"
	"testing"
)

// TestOrderTimesAreBounded gives orders very long times. The longest valid time is accepted.
// Longer times are refused, because they could overflow when they are converted to another
// unit.
func TestOrderTimesAreBounded(t *testing.T) {
	for _, c := range []Command{
		OrderOpen{Nonce: [16]byte{1}, By: "b", Action: "a", AllNodes: true, Timeout: MaxOrderTimeout},
		OrderReport{Order: 1, Node: 1, State: PartFrozen, Took: MaxOrderTimeout},
	} {
		if _, rest, err := DecodeProposal(AppendProposal(nil, Proposal{Command: c})); err != nil || len(rest) > 0 || Validate(c) != nil {
			t.Errorf("%+v: got %v when decoded and %v when validated, want no error", c, err, Validate(c))
		}
	}
	for _, over := range []Millis{MaxOrderTimeout + 1, math.MaxInt64 / 1_000_000, math.MaxInt64, math.MaxUint64} {
		for _, c := range []Command{
			OrderOpen{Nonce: [16]byte{1}, By: "b", Action: "a", AllNodes: true, Timeout: over},
			OrderOpen{Nonce: [16]byte{1}, By: "b", Action: "a", AllNodes: true, Within: over},
			OrderReport{Order: 1, Node: 1, State: PartFrozen, Took: over},
		} {
			if err := Validate(c); err == nil || !strings.Contains(err.Error(), "at most 365 days") {
				t.Errorf("%+v: got %v, want at most 365 days", c, err)
			}
			if _, _, err := DecodeProposal(AppendProposal(nil, Proposal{Command: c})); err == nil {
				t.Errorf("%+v: decoded, want an error", c)
			}
		}
	}
}

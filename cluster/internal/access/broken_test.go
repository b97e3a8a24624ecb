package access

import (
	"strings"
	"testing"
)

func TestFailedBreakLeavesNoGapForAHoldWithoutAHost(t *testing.T) {
	got := stillHeld([]Hold{{Locks: []string{"db"}}}).Error()
	if !strings.Contains(got, " on its host has ended") {
		t.Errorf("got %q", got)
	}
}

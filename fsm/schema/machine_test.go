package schema

import (
	"fmt"
	"testing"
)

func TestCodesPrintAsWords(t *testing.T) {
	for want, got := range map[string]fmt.Stringer{
		"slots": Slots, "stale": Stale, "superseded": Superseded, "node": CauseNodeGone, "unknown": Code(99),
	} {
		if got.String() != want {
			t.Errorf("got %v, want %s", got, want)
		}
	}
}

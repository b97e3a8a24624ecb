package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestReviewTroublesNeedsNoMemoryForHoldsWithoutAWatcher(t *testing.T) {
	allocations := func(n int) float64 {
		m := tableToReview(n, func(int) bool { return true })
		apply(m, schema.Acquire{Owner: "bob", Locks: []string{"limited"}, Limit: 600_000})
		return testing.AllocsPerRun(5, func() {
			found, unproven := ReviewTroubles(func(f func(*View)) { f(&m.View) }, 0)
			if len(found) != 0 || unproven != n {
				t.Errorf("got %d findings and %d unproven holds, want 0 and %d", len(found), unproven, n)
			}
		})
	}
	few, many := allocations(1), allocations(10*reviewPiece)
	if many > few {
		t.Errorf("got %v allocations for many holds, and %v for one", many, few)
	}
}

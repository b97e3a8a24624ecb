package explain

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestBarredWaiterHasAPlaceOnlyInTheLine(t *testing.T) {
	for deferred, want := range map[bool]string{false: "ann at place 1 needs 4 slots", true: "ann needs 4 slots"} {
		why := api.Why{
			Waiters: []api.Waiter{{Owner: "ann", Place: 1, Deferred: deferred}},
			Barred:  []api.Barred{{Owner: "ann", Place: 1, Needs: 4}},
		}
		got := strings.Join(BarredLines(why, func(string) bool { return false }), "\n")
		if !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

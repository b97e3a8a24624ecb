package explain

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

// Without the cap, a job that gives up beside free slots has no explanation.
func TestObstacleNamesTheCap(t *testing.T) {
	for limit, want := range map[uint32]string{
		0: "; 4 of 8 slots are in use",
		4: "; 4 of 8 slots are in use, and each user may have 4",
	} {
		if got := Obstacle(api.Why{Used: 4, Slots: 8, PerUser: limit}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

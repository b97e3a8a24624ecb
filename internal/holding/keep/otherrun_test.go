package keep

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestRunsThatTheClusterHasForgottenMayBeOtherJobs(t *testing.T) {
	own := func(fence uint64) api.Run { return api.Run{Fence: fence, Owner: "ann", Harmless: true} }
	for _, c := range []struct {
		runs  []api.Run
		fence uint64
		owner string
	}{
		{nil, 9, ""},
		{[]api.Run{own(8), own(5)}, 5, ""},
		{[]api.Run{own(8), {Fence: 7, Owner: "bob"}, {Fence: 6, Owner: "eve"}, own(5)}, 7, "bob"},
		{[]api.Run{{Fence: 6, Owner: "slow reader"}, {Fence: 7, Owner: "reader"}, own(5)}, 6, "slow reader"},
	} {
		fence, owner := lastOtherRun(c.runs, 9)
		if fence != c.fence || owner != c.owner {
			t.Errorf("%+v: got %d %q, want %d %q", c.runs, fence, owner, c.fence, c.owner)
		}
	}
}

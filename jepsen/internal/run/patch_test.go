package run_test

import (
	"testing"

	"github.com/lockerd/lockerd/jepsen/overlay"
)

// quickVotes gives a new server its vote sooner, which saves test time.
var quickVotes = []overlay.Patch{{
	File: "cluster/internal/votes/votes.go", Old: "Steady = 5 * time.Second", New: "Steady = time.Second / 2",
}}

// The tests that use the patch need root and a build tag. This one notices a changed source without them.
func TestQuickVotesMatchesTheSource(t *testing.T) {
	_, err := overlay.Write(t.Context(), "../../..", t.TempDir(), quickVotes)
	if err != nil {
		t.Fatal(err)
	}
}

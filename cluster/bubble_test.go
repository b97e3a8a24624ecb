package cluster

import (
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/lockerd/lockerd/internal/testenv"
)

// rounds returns how many of the n rounds of a simulation are run. Under the race detector a
// simulation has one processor and takes several times as long, so only a fifth of the rounds
// is run. A few rounds are enough to find races, and for the quick tier.
func rounds(n int) int {
	if !testenv.Thorough() {
		return n / 5
	}
	return n
}

// bubble runs f in virtual time, in a bubble of testing/synctest. Under the race detector it sets
// GOMAXPROCS to 1, because the detector crashes otherwise (seen with Go 1.26.8). In a bubble, all
// timers with channels share one context of the detector. Two goroutines corrupt that context if
// they handle expired timers at the same moment. Outside a bubble, each processor has its own
// context.
func bubble(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if testenv.Race {
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	}
	synctest.Test(t, f)
}

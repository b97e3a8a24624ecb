package cluster

import (
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// rounds returns how many of the n rounds of a simulation are run. make sim runs all. Under the race detector a
// round takes about twenty times as long, and the first few already reach the code that can race.
func rounds(n int) int {
	switch {
	case testenv.Thorough():
		return n
	case testenv.Race:
		return min(n/5, 20)
	}
	return n / 5
}

// sample is like rounds for a table of long cases. The race detector gets every fifth one, and all other runs get all.
func sample[T any](cases []T) (chosen []T) {
	for i, c := range cases {
		if i%5 == 0 || !testenv.Race {
			chosen = append(chosen, c)
		}
	}
	return chosen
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

package testenv

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// Bubble runs f in virtual time, in a bubble of testing/synctest. Under the race detector it sets
// GOMAXPROCS to 1, because the detector crashes otherwise (seen with Go 1.26.8). In a bubble, all
// timers with channels share one context of the detector. Two goroutines corrupt that context if
// they handle expired timers at the same moment. Outside a bubble, each processor has its own
// context.
func Bubble(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if Race {
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	}
	synctest.Test(t, f)
}

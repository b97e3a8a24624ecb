package cluster

import (
	"os"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has what all tests of this package share.

var (
	must = nodetest.Must

	bubble       = nodetest.Bubble
	clockError   = nodetest.ClockError
	newSimStores = nodetest.NewStores
	waitUntil    = nodetest.WaitUntil
)

func TestMain(m *testing.M) { os.Exit(testenv.Isolated(m).Run()) }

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

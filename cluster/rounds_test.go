package cluster

import "github.com/lockerd/lockerd/internal/test/testenv"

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

package freezer

import (
	"runtime"
	"sync"
)

// parallelFrom is the smallest number of system calls that is worth spreading over several threads.
const parallelFrom = 64

// inParallel calls f for i from 0 to n-1. It uses all processors if n is at least parallelFrom.
func inParallel(n int, f func(i int)) {
	workers := runtime.GOMAXPROCS(0)
	if n < parallelFrom || workers == 1 {
		for i := range n {
			f(i)
		}
		return
	}
	var wg sync.WaitGroup
	for worker := range workers {
		wg.Go(func() {
			for i := n * worker / workers; i < n*(worker+1)/workers; i++ {
				f(i)
			}
		})
	}
	wg.Wait()
}

// tryInParallel is inParallel for a function that can fail. It makes all n calls, and returns the
// first error.
func tryInParallel(n int, f func(i int) error) (first error) {
	var once sync.Once
	inParallel(n, func(i int) {
		if err := f(i); err != nil {
			once.Do(func() { first = err })
		}
	})
	return first
}

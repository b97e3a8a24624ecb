package main

import (
	"runtime"
	"sync"
	"testing"
	"time"
)

func TestServerHasAllProcessorsOnlyWhileItNeedsThem(t *testing.T) {
	var need processorNeed
	for i, step := range []struct {
		periods int
		share   time.Duration // of a core, in percent
		live    uint64
		all     bool
	}{
		{100, busyShare - 1, smallHeap, false},
		{1, busyShare, 0, true},
		{100, calmShare, 0, true}, // a load near the limit does not stop the world again and again
		{calmPeriods - 1, 0, 0, true},
		{1, calmShare, 0, true},
		{calmPeriods - 1, calmShare - 1, 0, true},
		{100, calmShare - 1, 0, false},
		{100, 0, smallHeap + 1, true},
		{calmPeriods - 1, 0, smallHeap, true},
		{1, 0, smallHeap, false},
	} {
		for range step.periods {
			if got := need.needsAll(loadPeriod*step.share/100, 0, step.live); got != step.all {
				t.Fatalf("step %d, %+v: got %v", i, step, got)
			}
		}
	}
}

// On a busy host, the server gets little CPU time however long its goroutines wait.
func TestBacklogOfGoroutinesTakesAllProcessors(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	latencies := newLatencies()
	before := latencies.countHigh()
	var backlog sync.WaitGroup
	for range 400 { // the runtime notes one wait in eight
		backlog.Go(func() {
			for began := time.Now(); time.Since(began) < highLatency/100; {
				continue
			}
		})
	}
	backlog.Wait()
	var need processorNeed
	if !need.needsAll(0, latencies.countHigh()-before, 0) {
		t.Error("the server stays on one processor")
	}
}

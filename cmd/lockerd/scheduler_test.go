package main

import (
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
			if got := need.needsAll(loadPeriod*step.share/100, step.live); got != step.all {
				t.Fatalf("step %d, %+v: got %v", i, step, got)
			}
		}
	}
}

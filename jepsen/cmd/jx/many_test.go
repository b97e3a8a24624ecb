package main

import (
	"testing"

	"github.com/lockerd/lockerd/jepsen/internal/run"
)

// A rule of access that refuses a correct request shows only in a cluster that has the rule.
func TestCIMostlyHasTheRecommendedAccess(t *testing.T) {
	runs := map[run.Access]int{}
	for _, j := range selection {
		c := defaults().Config
		c.Workload, c.Keys = j.workload, j.hasKeys(c)
		runs[c.Access()]++
	}
	if runs[run.InitAccess] <= len(selection)/2 || runs[run.IPCLockerAccess] == 0 || runs[run.OpenAccess] == 0 {
		t.Errorf("the runs have %v; want %s in most, and each other access at least once", runs, run.InitAccess)
	}
}

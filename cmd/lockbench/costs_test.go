package main

import (
	"encoding/json"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestCostsOfJobsAreMeasuredBesideABaseline(t *testing.T) {
	testenv.Slow(t)
	code, out, errs := lockbench(t, "costs", "--baseline", bin, "--parts", "job,handover,waiters", "--runs", "2", "--waiters", "2,50", "--tasks", "300",
		"--idle", "0.1s", "--json")
	var r costsResult
	err := json.Unmarshal([]byte(out), &r)
	if code != 0 || err != nil {
		t.Fatalf("exit %d, %v: %s", code, err, errs)
	}
	values := make(map[string]float64)
	for _, row := range r.Rows {
		values[row.Name] = row.Value
		if row.Baseline == nil {
			t.Errorf("%s has no baseline", row.Name)
		}
	}
	for _, name := range []string{"tasks beside a running job", "hand-over in a long queue: ms", "2 waiters: tasks of each"} {
		if values[name] <= 0 {
			t.Errorf("%s: got %v, want a positive number", name, values[name])
		}
	}
	if fit := values["50 waiters: number that fit into 300 tasks"]; fit <= 2 || fit >= 50 {
		t.Errorf("%v of 50 waiters were started under a limit of 300 tasks", fit)
	}
}

package main

import (
	"encoding/json"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestCostsOfAServerAreMeasured(t *testing.T) {
	testenv.Slow(t)
	code, out, errs := lockbench(t, "costs", "--parts", "holders,memory,pairs", "--holders", "20", "--holds", "500", "--idle", "1s", "--runs", "2", "--json")
	var r costsResult
	err := json.Unmarshal([]byte(out), &r)
	if code != 0 || err != nil || len(r.Rows) != 10 {
		t.Fatalf("exit %d, %v, %d rows: %s", code, err, len(r.Rows), errs)
	}
	if row := r.Rows[0]; row.Value <= 0 {
		t.Errorf("%s: got %v, want a positive number", row.Name, row.Value)
	}
}

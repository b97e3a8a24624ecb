package options

import (
	"strings"
	"testing"
	"time"
)

func TestOptionsOfGivingWay(t *testing.T) {
	for args, want := range map[string]time.Duration{
		"--preemptible c":             time.Minute,
		"--pre --min-run 2h c":        2 * time.Hour,
		"--preemptible --min-run 0 c": time.Millisecond,
		"--preemptible --stdio":       time.Minute,
		"--pr 5 c":                    0, // as before: --priority
		"--no-p c":                    0, // as before: --no-print-env
	} {
		s, err := parseArgs(strings.Fields("--lock x " + args))
		if err != nil || s.locker.PreemptAfter != want {
			t.Errorf("%s: got %+v, %v; want the least time %v", args, s, err, want)
		}
	}
	for args, want := range map[string]string{
		"--min-run 1m c":                  "needs --preemptible",
		"--preemptible --min-run 9999d c": "ten years",
		"--preemptible --once 1m c":       "count as a run",
		"--preemptible --exec c":          "keep running",
		"--preemptible --for 1":           "keep running",
		"--preemptible --ticket env c":    "under another hold",
	} {
		_, err := parseArgs(strings.Fields("--lock x " + args))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", args, err, want)
		}
	}
}

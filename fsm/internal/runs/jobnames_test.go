package runs

import (
	"fmt"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

// A run counts for a request unless both have job names, and these differ. Of the runs that count, the latest decides.
// The test tries every history of up to four runs.
func TestLatestRunThatMayBeOfTheSameJobDecides(t *testing.T) {
	k := new(Book).At(jobs.Time{Format: schema.FormatOnceJobs}, nil, nil)
	var extend func(h History, past []*schema.Run)
	extend = func(h History, past []*schema.Run) {
		checkRequests(t, k, &h, past)
		if len(past) == 4 {
			return
		}
		for _, name := range []string{"", "a", "b"} {
			for status := range uint8(2) {
				next, run := h, &schema.Run{Fence: schema.Fence(len(past) + 1), JobName: name, Exit: schema.Exited(status)}
				k.noteOnce(&next, run)
				extend(next, append(slices.Clip(past), run))
			}
		}
	}
	extend(History{jobs: []onceJob{{name: "a"}, {name: "b"}}}, nil)
}

func checkRequests(t *testing.T, k *Txn, h *History, past []*schema.Run) {
	for _, name := range []string{"", "a", "b", "new"} {
		for _, terms := range []struct{ retry, implied bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
			var a schema.Acquire
			a.Call.Name, a.Retry, a.ImpliedName = name, terms.retry, terms.implied
			var want *schema.Run
			for _, run := range past {
				isOtherJob := name != "" && !a.ImpliedName && run.JobName != "" && run.JobName != name
				if !isOtherJob && (!a.Retry || run.Exit == schema.ExitSuccess) {
					want = run
				}
			}
			if got := k.runFor(h, &a); got != want {
				t.Fatalf("after %s, the job %q (retry %v, implied %v) gets %s, want %s", describe(past...), name, a.Retry, a.ImpliedName, describe(got), describe(want))
			}
		}
	}
}

func describe(runs ...*schema.Run) (texts []string) {
	for _, run := range runs {
		if run != nil {
			texts = append(texts, fmt.Sprintf("(fence %d, job %q, success %v)", run.Fence, run.JobName, run.Exit == schema.ExitSuccess))
		}
	}
	return texts
}

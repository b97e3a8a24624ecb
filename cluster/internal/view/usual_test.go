package view

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestPartsOfAJobAreNoUsualDuration(t *testing.T) {
	resumes := schema.Job{Reports: true, Resumes: true}
	finished := &schema.Run{Took: 20, Exit: schema.Exited(0), Job: resumes}
	plain := &schema.Run{Took: 500, Exit: schema.Exited(0), Job: schema.Job{Reports: true}}
	want := func(took int64, runs ...*schema.Run) {
		t.Helper()
		var got int64
		median := usual(runs)
		if median != nil {
			got = *median
		}
		if got != took {
			t.Errorf("%d runs, the first with %q: got %d ms, want %d", len(runs), runs[0].Cause, got, took)
		}
	}
	want(20, finished)
	for _, part := range []*schema.Run{{Cause: schema.CauseFailover}, {Cause: schema.CauseDrained, Exit: schema.Exited(169)}, {Exit: schema.ExitSaved}} {
		part.Took, part.Job = 10, resumes
		want(0, part)
		want(0, part, finished)
		want(500, part, finished, plain)
	}
}

func TestEveryKindOfSuccessGivesTheUsualDuration(t *testing.T) {
	failed := &schema.Run{Took: 1, Exit: schema.Exited(1)}
	for _, exit := range []schema.Exit{schema.Exited(0), schema.Accepted(0), schema.Accepted(24)} {
		got := *usual([]*schema.Run{failed, failed, {Took: 500, Exit: exit}})
		if got != 500 {
			t.Errorf("exit %d: got %d ms, want the 500 ms of the success", exit, got)
		}
	}
}

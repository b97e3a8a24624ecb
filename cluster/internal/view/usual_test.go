package view

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
)

func TestPartsOfAJobAreNoUsualDuration(t *testing.T) {
	resumes := fsm.Job{Reports: true, Resumes: true}
	finished := &fsm.Run{Took: 20, Exit: fsm.Exited(0), Job: resumes}
	plain := &fsm.Run{Took: 500, Exit: fsm.Exited(0), Job: fsm.Job{Reports: true}}
	want := func(took int64, runs ...*fsm.Run) {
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
	for _, part := range []*fsm.Run{{Cause: fsm.CauseFailover}, {Cause: fsm.CauseDrained, Exit: fsm.Exited(169)}, {Exit: fsm.ExitSaved}} {
		part.Took, part.Job = 10, resumes
		want(0, part)
		want(0, part, finished)
		want(500, part, finished, plain)
	}
}

func TestEveryKindOfSuccessGivesTheUsualDuration(t *testing.T) {
	failed := &fsm.Run{Took: 1, Exit: fsm.Exited(1)}
	for _, exit := range []fsm.Exit{fsm.Exited(0), fsm.Accepted(0), fsm.Accepted(24)} {
		got := *usual([]*fsm.Run{failed, failed, {Took: 500, Exit: exit}})
		if got != 500 {
			t.Errorf("exit %d: got %d ms, want the 500 ms of the success", exit, got)
		}
	}
}

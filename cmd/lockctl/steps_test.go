package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

func TestStepsOfARunAreFoundAtAnyDepthAndSummedUp(t *testing.T) {
	hold := func(lock string, fence, within uint64, waited, began, took int64) api.Record {
		return api.Record{Kind: api.RecordHold, Locks: []string{lock}, Fence: fence, Within: within, Waited: waited * 1000, Began: began * 1000, Took: took * 1000}
	}
	j := runWithSteps{run: hold("nightly", 1, 0, 0, 100, 50)}
	j.steps = stepsInside(1, []api.Record{
		{Kind: api.RecordWait, Locks: []string{"board"}, Within: 2, Began: 120_000, Waited: 8000, Failed: true},
		hold("vcs", 5, 2, 14, 115, 10),
		hold("vcs", 4, 3, 30, 130, 10), // of another job
		hold("vcs", 6, 1, 10, 112, 5),
		hold("suite", 2, 1, 0, 100, 40),
	})
	j.waiting, j.gaps = []api.Steps{{Locks: []string{"vcs"}, Waiting: 2, Waited: 4000}}, []api.Record{{Kind: api.RecordGap}}
	want := []string{
		"Steps: 4. Failed: 1. Their waits add up to 32s.",
		"The longest wait was 14s, for vcs.",
		"For 18s of the run's 50s, steps have waited while none ran.", // 101 to 112, 125 to 128, and 146 to 150
		"Not listed yet: 2 steps of this job wait for vcs; the longest wait is 4s.",
		"These figures lack the steps that ended in a gap.",
	}
	if got := j.summary(); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCSVNamesTheEnclosingHoldAndTheJob(t *testing.T) {
	var out strings.Builder
	p := &program{out: &getopt.Output{Writer: &out}}
	p.historyCSV([]api.Record{{Kind: api.RecordHold, Within: 7, Job: "=alu"}}, true, true)
	if text := out.String(); !strings.Contains(text, ",under,within,job\n") || !strings.HasSuffix(text, ",7,'=alu\n") {
		t.Errorf("got %q", text)
	}
}

func TestWhyNamesTheJobsOfHoldersAndWaiters(t *testing.T) {
	var out strings.Builder
	p := &program{out: &getopt.Output{Writer: &out}}
	holder := api.Holder{Hold: api.Hold{Lock: "vcs", Job: "alu"}}
	p.printWhy(api.Why{Lock: "vcs", Holds: 1, Holders: []api.Holder{holder}, Queue: 1, Waiters: []api.Waiter{{Place: 1, Job: "fpu"}}}, "_ann")
	if text := out.String(); !strings.Contains(text, "its job is alu") || !strings.Contains(text, "job fpu") {
		t.Errorf("got %q", text)
	}
}

func TestFailedListsOnlyTheFailedStepsButCountsAll(t *testing.T) {
	j := runWithSteps{run: api.Record{Fence: 1}, steps: []api.Record{{Fence: 2}, {Fence: 3, Failed: true}}, onlyFailed: true}
	if list := j.records(); len(list) != 2 || list[1].Fence != 3 || !strings.HasPrefix(j.summary()[0], "Steps: 2. Failed: 1.") {
		t.Errorf("got %+v and %q", list, j.summary())
	}
}

func TestHiddenStepsAreNotDenied(t *testing.T) {
	if got := (runWithSteps{filtered: true}).summary(); !strings.HasSuffix(got[0], "that you may see.") {
		t.Errorf("got %q", got)
	}
}

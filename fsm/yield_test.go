package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/warning"
)

func TestPlainDrainEndsOnlyAPreemptibleJobThatCannotBeSaved(t *testing.T) {
	for _, c := range []struct {
		format       uint64
		preemptAfter schema.Millis
		stays        bool
	}{{15, 0, true}, {15, 1, false}, {14, 0, false}} {
		job := schema.Acquire{Owner: "ann", Locks: []string{"a"}, Process: schema.Process{Host: "h", PID: 1}}
		job.Notice, job.Yield = 1000, schema.Yield{PreemptAfter: c.preemptAfter, Movable: true}
		m := New()
		for _, command := range []schema.Command{schema.UseFormat{Format: c.format}, job, schema.Pause{Scope: schema.ScopeHost, Name: "h"}, schema.Vacate{Host: "h"}, schema.Stay{Owner: "ann", Fence: 1}} {
			applyEntry(m, schema.Entry{Proposals: []schema.Proposal{{Command: command}}})
		}
		if e := m.Hold(1).Ending; c.stays != (e == nil) {
			t.Errorf("%+v: the hold has the ending %+v", c, e)
		}
	}
}

func TestOnlyAKeepingDrainLetsAPreemptibleHoldStay(t *testing.T) {
	keeping, plain, stay := schema.Vacate{Host: "h", KeepUnsaved: true}, schema.Vacate{Host: "h"}, schema.Stay{Owner: "ann", Fence: 1}
	urgent := schema.Acquire{Owner: "bob", Locks: []string{"a"}, Block: true}
	urgent.Priority = 1
	warn := func(kind string) schema.Command {
		return schema.NoteWarning{Owner: "ann", Fence: 1, Turn: 1, Text: warning.UnsavedText, Kind: kind}
	}
	for i, c := range []struct {
		commands []schema.Command
		want     schema.Cause
	}{
		{[]schema.Command{keeping}, schema.CauseDrained},
		{[]schema.Command{keeping, keeping, stay, stay}, schema.CauseNone},
		{[]schema.Command{plain, keeping, stay}, schema.CauseDrained},
		{[]schema.Command{keeping, plain, stay}, schema.CauseDrained},
		{[]schema.Command{keeping, stay, plain, stay}, schema.CauseDrained},
		{[]schema.Command{keeping, schema.Stay{Owner: "bob", Fence: 1}}, schema.CauseDrained},
		{[]schema.Command{keeping, schema.Break{Locks: []string{"a"}}, stay}, schema.CauseBroken},
		{[]schema.Command{keeping, urgent, stay, stay}, schema.CausePreempted},
		{[]schema.Command{warn(warning.Unsaved), keeping}, schema.CauseDrained},
		{[]schema.Command{warn(""), keeping}, schema.CauseNone},
		{[]schema.Command{warn(""), plain}, schema.CauseDrained},
	} {
		job := schema.Acquire{Owner: "ann", Locks: []string{"a"}, Process: schema.Process{Host: "h", PID: 1}}
		job.Notice, job.Yield = 1000, schema.Yield{PreemptAfter: 1, Movable: true}
		m := New()
		for n, command := range append([]schema.Command{schema.UseFormat{Format: schema.LatestFormat}, job, schema.Pause{Scope: schema.ScopeHost, Name: "h"}}, c.commands...) {
			applyEntry(m, schema.Entry{Now: schema.Millis(10 * n), Proposals: []schema.Proposal{{Command: command}}})
			err := m.Check()
			if err != nil {
				t.Fatalf("case %d, after %v: %v", i, command, err)
			}
		}
		got := schema.CauseNone
		if e := m.Hold(1).Ending; e != nil {
			got = e.Cause
		}
		if got != c.want {
			t.Errorf("case %d: the hold is ending with %v, want %v", i, got, c.want)
		}
	}
}

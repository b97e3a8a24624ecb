package view

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// stepFarm is a table in which a nightly runs. Each request takes a millisecond.
type stepFarm struct {
	*fsm.Machine
	requests int
	nightly  schema.Outer
	events   []schema.Event // of the last request
}

func newStepFarm() *stepFarm {
	f := &stepFarm{Machine: fsm.New()}
	f.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: schema.UseFormat{Format: schema.LatestFormat}}}})
	f.nightly = f.take("nightly")
	return f
}

func (f *stepFarm) take(lock string, inside ...schema.Outer) schema.Outer {
	f.requests++
	a := schema.Acquire{Owner: fmt.Sprint("ann", f.requests), Locks: []string{lock}, Block: true, ID: schema.RequestID{1, byte(f.requests), byte(f.requests >> 8)}}
	a.Inside, a.Call = inside, schema.Call{Name: "test", Digest: 1}
	out := f.Apply(schema.Entry{Now: schema.Millis(f.requests), Proposals: []schema.Proposal{{Command: a}}})
	f.events = out.Events
	return schema.Outer{Fence: out.Results[0].Fence, ID: a.ID}
}

func (f *stepFarm) why() api.Why {
	return LockOf(&f.View, 0, "nightly", "").Why(time.Now(), NoCommands)
}

func TestWhySumsUpStepsByLockAndHidesTheirNames(t *testing.T) {
	f := newStepFarm()
	f.take("vcs")
	f.take("secret")
	suite := f.take("suite", f.nightly)
	f.take("secret", f.nightly)
	f.take("vcs", f.nightly, suite)
	f.take("vcs", f.nightly)
	f.take("vcs") // no step

	why := f.why()
	secret, vcs := api.Steps{Locks: []string{"secret"}, Waiting: 1, Waited: 3}, api.Steps{Locks: []string{"vcs"}, Waiting: 2, Waited: 2}
	held := api.Steps{Locks: []string{"suite"}, Holding: 1}
	if got, want := why.Holders[0].Steps, []api.Steps{secret, vcs, held}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	HideDeadlock(why, func(locks []string) bool { return !slices.Contains(locks, "secret") })
	secret.Locks = nil
	if got, want := why.Holders[0].Steps, []api.Steps{vcs, held, secret}; !reflect.DeepEqual(got, want) {
		t.Errorf("with a lock rule: got %+v, want %+v", got, want)
	}
}

func TestWhyCountsEveryStepInAShortAnswer(t *testing.T) {
	const steps, locks = 5000, 50
	f := newStepFarm()
	for i := range steps + locks {
		f.take(fmt.Sprint("licence", i%locks), f.nightly)
	}
	began := time.Now()
	sums, all := f.why().Holders[0].Steps, api.Steps{}
	t.Logf("why took %v", time.Since(began))
	for _, s := range sums {
		addSteps(&all, s)
	}
	if len(sums) != maxStepSums+1 || all.Waiting != steps || all.Holding != locks || sums[0].Waited != all.Waited {
		t.Errorf("got %+v", sums)
	}
}

func TestEventsNameTheJobAndTheEnclosingHold(t *testing.T) {
	f := newStepFarm()
	for _, kind := range []string{"granted", "queued"} {
		f.take("vcs", f.nightly)
		if e := Event(f.events[0]); e.Kind != kind || e.Job != "test" || e.Within != uint64(f.nightly.Fence) {
			t.Errorf("%s: got %+v", kind, e)
		}
	}
}

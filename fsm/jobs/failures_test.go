package jobs_test

import (
	"fmt"
	"testing"

	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestWhatOpensAFailure(t *testing.T) {
	attended := named.with(func(j *job) { j.Attended = true })
	promisesNothing := func(j *job) { j.Reports = false }
	for name, c := range map[string]struct {
		job   job
		took  schema.Millis
		cause schema.Cause
		exit  schema.Exit
		want  uint64
	}{
		"success":                       {named, 0, schema.CauseOwner, schema.ExitSuccess, 0},
		"error status":                  {named, 0, schema.CauseOwner, schema.Exited(1), 1},
		"missing promised status":       {unnamed, 0, schema.CauseProcessGone, schema.ExitUnknown, 1},
		"broken lock":                   {named, 0, schema.CauseBroken, schema.ExitUnknown, 1},
		"unused grant":                  {named, 0, schema.CauseOwner, schema.ExitNotRun, 0},
		"replaced by a newer request":   {named, 0, schema.CauseReplaced, schema.Exited(143), 0},
		"seen on a terminal":            {attended, 0, schema.CauseOwner, schema.Exited(1), 0},
		"after a minute on a terminal":  {attended, 60_000, schema.CauseOwner, schema.Exited(1), 1},
		"Ctrl-C after a minute":         {attended, 60_000, schema.CauseOwner, schema.Exited(130), 0},
		"named, without a status":       {named.with(promisesNothing), 0, schema.CauseOwner, schema.ExitUnknown, 1},
		"unnamed, without a status":     {unnamed.with(promisesNothing), 0, schema.CauseOwner, schema.ExitUnknown, 0},
		"unfinished, with a checkpoint": {named.with(func(j *job) { j.Resumes = true }), 0, schema.CauseOwner, schema.ExitSaved, 1},
		"error status without its call": {unnamed.with(func(j *job) { j.digest = 0 }), 0, schema.CauseOwner, schema.Exited(1), 1},
	} {
		b := newBench()
		h := b.grant(c.job)
		b.now += c.took
		b.end(h, c.cause, c.exit)
		b.wantOpen(t, c.want, name)
	}
}

// The results and the schedules must agree on this rule, so each case also asks Repairs.
func TestOnlyASuccessOfTheSameJobClosesAFailure(t *testing.T) {
	otherProgram := func(j *job) { j.program, j.digest = "restore", 2 }
	otherArguments := func(j *job) { j.digest = 2 }
	otherName := func(j *job) { j.name = "other" }
	for name, c := range map[string]struct {
		failed, succeeded job
		closes            bool
	}{
		"given names, any program":              {named, named.with(otherProgram), true},
		"another name":                          {named, named.with(otherName), false},
		"another user":                          {named, named.with(func(j *job) { j.user = "bob" }), false},
		"implied names, other arguments":        {implied, implied.with(otherArguments), true},
		"implied names, another program":        {implied, implied.with(otherProgram), false},
		"given after implied":                   {implied, named.with(otherArguments), true},
		"given after implied, another program":  {implied, named.with(otherProgram), false},
		"implied after given":                   {named, implied.with(otherArguments), true},
		"implied after given, another program":  {named, implied.with(otherProgram), false},
		"no names, the same call":               {unnamed, unnamed, true},
		"no names, other arguments":             {unnamed, unnamed.with(otherArguments), false},
		"repeated by hand, without the name":    {implied, unnamed, true},
		"without the name, and other arguments": {named, unnamed.with(otherArguments), false},
	} {
		b := newBench()
		failed := b.run(c.failed, 1)
		success := b.run(c.succeeded, 0)
		if closed := b.open() == 0; closed != c.closes {
			t.Errorf("%s: the failure has closed: %v, want %v", name, closed, c.closes)
		}
		run := &schema.Run{Fence: failed.Fence, User: c.failed.user, Described: true, Program: c.failed.program, Digest: c.failed.digest}
		if !c.failed.implied {
			run.JobName = c.failed.name
		}
		if got := jobs.Repairs(success, "db", run); got != c.closes {
			t.Errorf("%s: Repairs is %v, want %v", name, got, c.closes)
		}
		run.Fence = success.Fence + 1
		if jobs.Repairs(success, "db", run) {
			t.Errorf("%s: the success repairs a run that was granted after it", name)
		}
	}
}

func TestSuccessUnderAnotherLockClosesNothing(t *testing.T) {
	b := newBench()
	b.run(named, 1)
	b.run(named.with(func(j *job) { j.lock = "other" }), 0)
	b.wantOpen(t, 1, "after the success")
}

func TestSuccessClosesOnlyWhatBeganBeforeIt(t *testing.T) {
	b := newBench()
	b.run(named, 1)
	slow := b.grant(named)
	b.run(named, 1)
	b.At(b.tick(), b).NoteFailedCall(b.request(named), nil)
	b.wantOpen(t, 3, "after two runs and a wait")
	b.end(slow, schema.CauseOwner, schema.ExitSuccess)
	b.wantOpen(t, 2, "after a success that began between them")
	b.run(named, 0)
	b.wantOpen(t, 0, "after a new success")
}

func TestCallThatSeveralNamesShareClosesNoneOfThem(t *testing.T) {
	b := newBench()
	b.run(named, 1)
	b.run(named.with(func(j *job) { j.name = "other" }), 1)
	b.run(unnamed, 0)
	b.wantOpen(t, 2, "after the success without a name")
}

func TestLateStatusClosesNoLaterFailure(t *testing.T) {
	b := newBench()
	h := b.grant(named)
	b.end(h, schema.CauseProcessGone, schema.ExitUnknown)
	b.run(named, 1)
	late := schema.Release{Owner: "stranger", Locks: h.Locks, Fence: h.Fence, Exit: schema.ExitSuccess}
	b.At(b.tick(), b).JudgeLate(late)
	b.wantOpen(t, 2, "after another owner's status")
	late.Owner = h.Owner
	b.At(b.tick(), b).JudgeLate(late)
	b.wantOpen(t, 1, "after the late status")
}

func TestLostWaiterHasFailedUntilItsOwnClientIsHeard(t *testing.T) {
	b := newBench()
	c := b.request(named)
	for range 2 {
		b.At(b.tick(), b).NoteLost(c, nil, schema.CauseNodeGone, "")
	}
	b.At(b.tick(), b).TakeBackLost("stranger", c.ID)
	b.wantOpen(t, 1, "after two notes and another owner's request")
	b.At(b.tick(), b).TakeBackLost(c.Owner, c.ID)
	b.wantOpen(t, 0, "after its own request")
}

func TestClosedFailureOfACallIsStillKnown(t *testing.T) {
	b := newBench()
	c := b.request(named)
	if b.At(b.tick(), b).HasFailure(c) {
		t.Error("the failure is known before its report")
	}
	b.At(b.tick(), b).NoteFailedCall(c, nil)
	b.run(named, 0)
	b.wantOpen(t, 0, "after the success")
	if !b.At(b.tick(), b).HasFailure(c) {
		t.Error("a late copy of the report would open the failure again")
	}
}

func TestDismissClosesOnlyItsSelection(t *testing.T) {
	b := newBench()
	b.run(named, 1)
	b.run(named.with(func(j *job) { j.name = "other" }), 1)
	b.run(named.with(func(j *job) { j.user = "bob" }), 1)
	b.run(named.with(func(j *job) { j.lock = "db2" }), 1)
	d, _ := b.dismiss(schema.Dismiss{Selection: schema.Selection{Lock: "db", User: "ann", Job: "db"}})
	b.wantOpen(t, 3, "after the dismissal of one job")
	if got, want := d.Describe(), "failures 1, overdue 0, user ann, job db"; got != want || d.Stranger != "bob" {
		t.Errorf("got the note %q and the stranger %q, want %q and bob", got, d.Stranger, want)
	}
	b.dismiss(schema.Dismiss{Selection: schema.Selection{Lock: "db", Prefix: true}})
	b.wantOpen(t, 0, "after the dismissal of a prefix")
}

func TestFullLedgerLosesNoFailureAndClosesNoneEarly(t *testing.T) {
	const later = 3 * jobs.MaxOpenFailures
	b := newBench()
	b.run(named, 1)
	slow := b.grant(named)
	for range later {
		b.run(named, 1)
	}
	b.wantOpen(t, later+1, "after the failures")
	b.end(slow, schema.CauseOwner, schema.ExitSuccess)
	b.wantOpen(t, later+1, "after a success in the middle of a shared entry")
	b.run(named, 0)
	b.wantOpen(t, 0, "after a new success")
}

// flood fills the smallest room for results with the failures of one user, and returns their number.
func (b *bench) flood() uint64 {
	const locks = 400
	b.memory = 1
	for i := range locks {
		b.run(unnamed.with(func(j *job) { j.lock = fmt.Sprint("flood/", i) }), 1)
	}
	return locks
}

func TestFloodPushesOutOnlyItsOwnUnnamedFailuresAndCountsThem(t *testing.T) {
	b := newBench()
	b.run(named, 1)
	b.run(unnamed.with(func(j *job) { j.lock, j.user = "bob's", "bob" }), 0)
	all := b.flood() + 1
	if len(b.Of("db")) != 1 || len(b.Of("bob's")) != 1 {
		t.Errorf("got %d results of the named job and %d of the other user, want one each", len(b.Of("db")), len(b.Of("bob's")))
	}
	lost := all - b.open()
	want := jobs.Forgotten{User: "ann", Prefix: "flood/", Failures: lost, Unnamed: lost}
	if got := b.Forgotten(); len(got) != 1 || got[0] != want {
		t.Errorf("got the forgotten failures %+v, want %+v", got, want)
	}
	b.dismiss(schema.Dismiss{Selection: schema.Selection{Lock: "flood/", Prefix: true}})
	if got := b.Forgotten(); len(got) != 0 {
		t.Errorf("got %+v after the dismissal", got)
	}
}

func TestMutesAreBoundedAndMakeRoomWhenTheyRunOut(t *testing.T) {
	const span = 10 * schema.MaxMutes * 1000
	b := newBench()
	mute := func(i int) (refusal string) {
		_, refusal = b.dismiss(schema.Dismiss{Selection: schema.Selection{Lock: fmt.Sprint(i), User: "ann"}, For: span})
		return refusal
	}
	taken := 0
	for taken <= schema.MaxMutes && mute(taken) == "" {
		taken++
	}
	if taken == 0 || taken > schema.MaxMutes || len(b.Mutes()) != taken {
		t.Fatalf("%d mutes are accepted and %d kept, want as many, and at most %d", taken, len(b.Mutes()), schema.MaxMutes)
	}
	if refusal := mute(0); refusal != "" {
		t.Errorf("a mute cannot be renewed: %s", refusal)
	}
	b.now += span
	if refusal := mute(taken); refusal != "" || len(b.Mutes()) != 1 {
		t.Errorf("after their end: got the refusal %q and %d mutes, want only the new mute", refusal, len(b.Mutes()))
	}
}

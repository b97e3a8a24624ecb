package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// onceCall returns a waiting call of a program with Once, whose job has the implied name db.
func onceCall(program string, id byte) schema.Acquire {
	a := impliedRequest(program)
	a.Once, a.Block, a.ID, a.Turn = anHour, true, schema.RequestID{id}, 1
	a.Process, a.Autounlock = schema.Process{Host: "h", PID: int32(id)}, true
	return a
}

func (b *jobBench) openFailures() (n uint64) {
	for _, j := range b.m.AllResults() {
		n += j.Failures
	}
	return n
}

func TestWaitForTheResultOfARunOpensNoFailure(t *testing.T) {
	ends := map[string]func(w *schema.Wait) schema.Command{
		"timeout": func(w *schema.Wait) schema.Command { return w.Request.GiveUp(w.Ask, 5) },
		"signal": func(w *schema.Wait) schema.Command {
			c := w.Request.GiveUp(w.Ask, 5)
			c.Exit = schema.Unstarted(143)
			return c
		},
		"lost connection": func(w *schema.Wait) schema.Command {
			c := w.Request.GiveUp(w.Ask, 5)
			c.Lost = true
			return c
		},
		"death": func(w *schema.Wait) schema.Command {
			return schema.ProcessGone{Process: w.Request.Process, QueueNumbers: []schema.QueueNumber{w.QueueNumber}}
		},
	}
	for name, end := range ends {
		for _, c := range []struct {
			behind, program string
			after           schema.Millis
			failures        uint64
		}{{"its run", "backup", 1000, 0}, {"an earlier run", "backup", aDay, 1}, {"another job", "report", 1000, 1}} {
			b := newJobBench(t, schema.FormatOnceResults)
			b.do(onceCall("backup", 1))
			b.now += c.after
			b.do(onceCall(c.program, 2))
			_, w := b.m.Claim(schema.Ask{Node: 1, Seq: b.seq})
			b.do(end(w))
			if got := b.openFailures(); got != c.failures {
				t.Errorf("%s behind %s: got %d failures, want %d", name, c.behind, got, c.failures)
			}
		}
	}
}

func TestWaitForTheResultOfAHealthyRunIsNoLongWait(t *testing.T) {
	for after, counts := range map[schema.Millis]bool{1000: false, 2 * anHour: true} {
		b := newJobBench(t, schema.FormatOnceResults)
		run := onceCall("backup", 1)
		run.Lease = aDay
		b.do(run)
		b.now += after
		b.do(onceCall("backup", 2))
		if got := b.m.OldestCountedWait(b.now) != nil; got != counts {
			t.Errorf("%d ms after the start of the run: the wait counts: %v", after, got)
		}
	}
}

func TestCallThatMeetsTheRunOfAnotherJobHasFailedOnce(t *testing.T) {
	for _, hasWaited := range []bool{false, true} {
		b := newJobBench(t, schema.FormatOnceResults)
		other, call := onceCall("vacuum", 1), onceCall("backup", 2)
		other.ImpliedName = false // its given name is that of the lock
		steps := []schema.Command{schema.Release{Fence: b.do(other).Fence, Exit: schema.ExitSuccess}, call}
		if hasWaited {
			steps[0], steps[1] = steps[1], steps[0]
		}
		b.do(steps[0])
		b.do(steps[1])
		unreported := b.openFailures() // a library sends no report
		report := call.GiveUp(schema.Ask{}, 0)
		report.Exit = schema.Unstarted(69)
		b.do(report)
		if unreported != 1 || b.openFailures() != 1 {
			t.Errorf("waited: %v; got %d failures before the report and %d after it, want 1", hasWaited, unreported, b.openFailures())
		}
	}
}

func TestOnlyASuccessThatClosesTheFailureRepairsARun(t *testing.T) {
	for name, change := range map[string]func(a *schema.Acquire){
		"its name":                   func(*schema.Acquire) {},
		"its line":                   func(a *schema.Acquire) { a.Call.Name = "" },
		"its program, other words":   func(a *schema.Acquire) { a.Call.Name, a.Call.Digest = "", 5 },
		"its name, another program":  func(a *schema.Acquire) { a.Command = "true" },
		"its name, but another user": func(a *schema.Acquire) { a.Owner = "h_1_eve" },
		"another name":               func(a *schema.Acquire) { a.Call.Name = "other" },
	} {
		b := newJobBench(t, schema.FormatOnceResults)
		b.run(onceCall("backup", 1), 5, schema.Exited(3))
		byHand := onceCall("backup", 2)
		byHand.Once, byHand.ImpliedName = 0, false
		change(&byHand)
		b.run(byHand, 5, schema.ExitSuccess)
		got := b.do(onceCall("backup", 3))
		isRepaired := name == "its name" || name == "its line"
		if got.Code != schema.Skipped || (got.RunExit == schema.ExitUnknown) != isRepaired || (b.openFailures() == 0) != isRepaired {
			t.Errorf("after a success with %s: got %+v and %d failures", name, got, b.openFailures())
		}
	}
}

func TestTryThatMeetsItsRunningJobIsBusy(t *testing.T) {
	for _, c := range []struct {
		name    string
		format  uint64
		after   schema.Millis
		retry   bool
		want    schema.Code
		running bool
	}{
		{"in the window", schema.FormatOnceStatus, 1000, false, schema.Busy, true},
		{"with Retry", schema.FormatOnceStatus, 1000, true, schema.Busy, true},
		{"after the window", schema.FormatOnceStatus, aDay, false, schema.Busy, false},
		{"in the format before", schema.FormatOnceStatus - 1, 1000, false, schema.Skipped, false},
	} {
		b := newJobBench(t, c.format)
		b.do(onceCall("backup", 1))
		b.now += c.after
		try := onceCall("backup", 2)
		try.Block, try.Retry = false, c.retry
		if got := b.do(try); got.Code != c.want || got.Running != c.running || b.openFailures() != 0 {
			t.Errorf("%s: got %+v and %d failures", c.name, got, b.openFailures())
		}
	}
}

func TestOtherLineOfTheRunsHostIsAnotherJob(t *testing.T) {
	for name, c := range map[string]struct {
		change func(run, call *schema.Acquire)
		want   schema.Code
	}{
		"the same line":         {func(_, _ *schema.Acquire) {}, schema.Skipped},
		"other arguments":       {func(_, call *schema.Acquire) { call.Call.Digest++ }, schema.Refused},
		"those of another host": {func(_, call *schema.Acquire) { call.Call.Digest, call.Process.Host = 77, "other" }, schema.Skipped},
		"a name for one":        {func(_, call *schema.Acquire) { call.Call.Digest, call.ImpliedName = 77, false }, schema.Refused},
		"one name for both": {func(run, call *schema.Acquire) {
			call.Call.Digest, run.ImpliedName, call.ImpliedName = 77, false, false
		}, schema.Skipped},
	} {
		for format, want := range map[uint64]schema.Code{schema.FormatOnceStatus - 1: schema.Skipped, schema.FormatOnceStatus: c.want} {
			b := newJobBench(t, format)
			run, call := onceCall("manage", 1), onceCall("manage", 2)
			c.change(&run, &call)
			b.run(run, 5, schema.ExitSuccess)
			if got := b.do(call); got.Code != want {
				t.Errorf("%s in format %d: got %+v, want %v", name, format, got, want)
			}
		}
	}
}

func TestLeftWorkDoesNotDelayTheResult(t *testing.T) {
	for exit, want := range map[schema.Exit]schema.Exit{schema.Accepted(24): schema.ExitUnknown, schema.Exited(3): schema.Exited(3), schema.ExitDied: schema.ExitDied} {
		b := newJobBench(t, schema.FormatOnceStatus)
		fence := b.do(onceCall("backup", 1)).Fence
		retry := onceCall("backup", 3)
		retry.Retry = true
		b.do(onceCall("backup", 2))
		b.do(retry)
		b.do(schema.KeptBy{Fence: fence, Text: "sleep (7)", Exit: exit})
		b.do(schema.KeptBy{Fence: fence, Text: "sleep (8)"}) // a node knows no status
		retries := b.m.QueueLen("db") == 1
		if late := b.do(onceCall("backup", 4)); late.Code != schema.Skipped || late.RunExit != want {
			t.Errorf("%v: a later call got %+v", exit, late)
		}
		if b.m.QueueLen("db") > 1 || retries == exit.Accepted() || b.m.Hold(fence) == nil {
			t.Errorf("%v: %d calls wait, and the hold is %v", exit, b.m.QueueLen("db"), b.m.Hold(fence))
		}
	}
}

func TestHandledErrorOpensAFailureOnlyForANamedJob(t *testing.T) {
	for name, want := range map[string]uint64{"": 0, "export": 1} {
		b := newJobBench(t, schema.FormatHandled)
		a := onceCall("web", 1)
		a.Once, a.ImpliedName, a.Call.Name = 0, false, name
		b.run(a, 5, schema.Handled(1))
		if got := b.openFailures(); got != want {
			t.Errorf("job name %q: got %d open failures, want %d", name, got, want)
		}
		b.run(a, 5, schema.Exited(137))
		if got := b.openFailures(); got != want+1 {
			t.Errorf("job name %q: got %d open failures after a kill", name, got)
		}
	}
	old, err := schema.ForFormat(schema.Release{Fence: 1, Exit: schema.Handled(255)}, schema.FormatHandled-1)
	if err != nil || old.(schema.Release).Exit != schema.Exited(255) {
		t.Errorf("the format before got %+v, %v", old, err)
	}
}

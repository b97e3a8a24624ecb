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

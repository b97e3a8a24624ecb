package fsm

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// storyBench plays the calls of one job. A step is the letter of a call, and a verb with its options.
type storyBench struct {
	*jobBench
	calls map[string]*storyCall
}

type storyCall struct {
	schema.Acquire
	ask    schema.Ask
	began  schema.Millis
	fence  schema.Fence
	report schema.GiveUp
}

func (b *storyBench) ask(name string, options []string) {
	has := func(option string) bool { return slices.Contains(options, option) }
	a := callRequest("deploy", "deploy", "db")
	a.ID, a.Block, a.Autounlock = schema.RequestID{name[0]}, !has("try"), true
	a.Process = schema.Process{Host: "h", Boot: "first", PID: int32(name[0])}
	a.Standby, a.Job.Resumes, a.Job.Reports = has("standby"), has("checkpoint"), !has("bare")
	for _, option := range options {
		switch option {
		case "retry":
			a.Once, a.Retry = aDay, true
		case "elsewhere":
			a.Process.Host = "far"
		case "rebooted":
			a.Process.Boot = "second"
		case "shared":
			a.Mode = schema.Shared
		case "other":
			a.Call = schema.Call{Name: "other", Digest: 8}
		case "unnamed":
			a.Call.Name = ""
		}
	}
	r := b.do(a)
	if r.Code == schema.Refused {
		b.Fatal(r.Reason)
	}
	b.calls[name] = &storyCall{Acquire: a, ask: schema.Ask{Node: 1, Seq: b.seq}, began: b.now}
}

func (b *storyBench) step(text string) {
	b.now += 10
	words := strings.Fields(text)
	switch {
	case text == "dismiss":
		b.do(schema.Dismiss{Selection: schema.Selection{Lock: "db"}})
	case text == "break":
		b.do(schema.Break{Locks: []string{"db"}, By: "root"})
	case text == "upgrade":
		b.do(schema.UseFormat{Format: schema.FormatLedger})
	case words[1] == "asks":
		b.ask(words[0], words[2:])
	default:
		b.end(b.calls[words[0]], words[1])
	}
	b.m = restored(b.T, b.m)
}

func (b *storyBench) end(c *storyCall, verb string) {
	if h, _ := b.m.Claim(c.ask); h != nil {
		c.fence = h.Fence
	}
	exit, releases := map[string]schema.Exit{"succeeds": schema.Exited(0), "fails": schema.Exited(1), "releases": schema.ExitUnknown, "saves": schema.ExitSaved, "unstarted": schema.Unstarted(127)}[verb]
	status, reports := map[string]uint8{"signalled": 143, "missing": 127}[verb]
	switch {
	case releases && c.fence != 0:
		b.do(schema.Release{Owner: c.Owner, Locks: c.Locks, Fence: c.fence, Exit: exit})
	case verb == "moves":
		b.do(schema.Suspend{Fence: c.fence, By: "root", Context: "file", ContextID: "id", Ended: true})
		c.fence = b.do(schema.Resume{Fence: c.fence, ContextID: "id", By: "root", Owner: c.Owner, Process: c.Process, Autounlock: true}).Fence
		b.do(schema.Renew{Owner: c.Owner, Fence: c.fence})
	case verb == "vanishes":
		b.do(schema.ProcessGone{Process: c.Process, Fences: []schema.Fence{c.fence}})
	case verb == "echoes":
		b.do(c.report)
	case verb == "quits", verb == "lost", reports:
		c.report = c.GiveUp(c.ask, b.now-c.began)
		c.report.Lost = verb == "lost"
		if reports {
			c.report.Ask, c.report.Exit, c.report.Call.Age = schema.Ask{}, schema.Unstarted(status), uint32(c.report.Waited)
		}
		if verb != "quits" {
			b.do(schema.Withdraw{Ask: c.ask})
		}
		b.do(c.report)
	default:
		b.Fatalf("the step %q is impossible", verb)
	}
}

func openAfter(t *testing.T, format uint64, story string) (open uint64) {
	b := &storyBench{newJobBench(t, format), map[string]*storyCall{}}
	for step := range strings.SplitSeq(story, ", ") {
		b.step(step)
	}
	for _, j := range b.m.AllResults() {
		open += j.Failures
	}
	return open
}

func TestWhatClosesAFailure(t *testing.T) {
	for _, c := range []struct {
		story        string // ENDS stands for each way in which a wait fails
		before, want uint64 // open failures below FormatLedger, and with it
	}{
		{"a asks, b asks, b ENDS, a succeeds", 0, 1},
		{"a asks, b asks, b ENDS, a succeeds, c asks, c succeeds", 0, 0},
		{"a asks other, b asks, c asks, b ENDS, a succeeds, c succeeds", 0, 0},
		{"a asks other, b asks, c asks, d asks, d ENDS, b ENDS, a succeeds, c succeeds", 0, 1},
		{"a asks, a fails, b asks, c asks, c ENDS, b succeeds", 0, 1},
		{"a asks shared, b asks shared, b fails, a succeeds", 0, 1},
		{"a asks shared, b asks shared, a fails, b succeeds", 0, 0},

		{"a asks, b asks standby elsewhere, b ENDS, a succeeds", 0, 0},
		{"a asks retry, b asks retry, b ENDS, a succeeds", 0, 0},
		{"a asks checkpoint, b asks checkpoint, b ENDS, a succeeds", 0, 0},
		{"a asks, b asks standby, b missing, a succeeds", 0, 1},
		{"a asks, b asks standby, b ENDS, c asks standby", 1, 0},
		{"a asks, b asks standby, b ENDS, c asks standby elsewhere, d asks, e asks standby other, f asks standby try", 1, 1},
		{"a asks, b asks, b ENDS, c asks standby", 1, 1},
		{"a asks standby, a fails, b asks, c asks standby, c ENDS, d asks standby", 2, 1},
		{"a asks, b asks standby, c asks standby elsewhere, b ENDS, c ENDS, d asks standby", 2, 1},
		{"a asks, b asks standby, c asks standby, b lost, c asks standby", 1, 1},
		{"a asks, b asks standby, c asks standby rebooted, b lost", 1, 0},
		{"a asks, b asks standby, c asks standby rebooted, c lost", 1, 1},
		{"a asks checkpoint, a saves, b asks checkpoint, c asks checkpoint, c quits, b saves", 3, 2},

		{"a asks other, b asks bare, b ENDS, a succeeds, c asks bare, c releases", 1, 0},
		{"a asks other, b asks bare unnamed, b ENDS, a succeeds, c asks bare unnamed, c vanishes", 1, 0},
		{"a asks other, b asks bare, b ENDS, a succeeds, c asks bare, c vanishes", 1, 1},
		{"a asks other, b asks, b ENDS, a succeeds, c asks bare, c releases", 1, 1},
		{"a asks bare, b asks bare, b ENDS, a releases", 1, 1},
		{"a asks bare, a unstarted, b asks bare, b releases", 1, 0},
		{"a asks bare, b asks bare, a fails, c asks bare, c ENDS, b releases, d asks bare, d releases", 2, 1},
		{"a asks bare unnamed, a fails, a asks bare unnamed, a releases", 1, 1},
		{"a asks bare unnamed, a fails, a asks bare unnamed, a vanishes", 1, 1},
		{"a asks bare unnamed, break, a asks bare unnamed, a releases", 1, 1},

		{"a asks other, b asks, b ENDS, a succeeds, c asks, c succeeds, b echoes", 1, 0},
		{"a asks other, b asks unnamed, b ENDS, a succeeds, c asks unnamed, c succeeds, b echoes", 1, 0},
		{"a asks, b asks, b ENDS, dismiss, a succeeds, b echoes", 1, 0},
		{"a asks, b asks standby, b ENDS, c asks standby, b echoes", 1, 0},
		{"a asks, b asks, c asks, b ENDS, c quits, dismiss, b echoes", 1, 0},
		{"a asks, b asks, c asks, b quits, c quits, b echoes", 3, 2},
		{"a asks, b asks, b lost, dismiss, b asks, b ENDS", 1, 1},

		{"a asks unnamed, a moves, a vanishes", 0, 1},
		{"a asks, a moves, a moves, a vanishes", 0, 1},
		{"a asks unnamed, a moves, a succeeds", 0, 0},
		{"a asks unnamed, a moves, a vanishes, a succeeds", 0, 0},
		{"a asks bare unnamed, a moves, a vanishes", 0, 0},

		{"a asks, a vanishes, b asks, b fails, a succeeds, a succeeds", 2, 1},
		{"a asks, a vanishes, b asks, b succeeds, a fails", 0, 0},
		{"a asks, a fails, b asks, b fails, c asks, upgrade, d asks, d ENDS, c succeeds", 1, 1},
	} {
		for _, end := range []string{"quits", "lost", "signalled"} {
			story := strings.ReplaceAll(c.story, "ENDS", end)
			before, got := openAfter(t, schema.FormatLedger-1, story), openAfter(t, schema.FormatLedger, story)
			if before != c.before || got != c.want {
				t.Errorf("%s: got %d and %d open failures, want %d and %d", story, before, got, c.before, c.want)
			}
		}
	}
}

func TestFullLedgerClosesNothingEarly(t *testing.T) {
	const calls = 4 * jobs.MaxOpenFailures
	for seed := range uint64(20) {
		rng, story := rand.New(rand.NewPCG(seed, 0)), "z asks other"
		winner := rng.IntN(calls)
		step := func(call int, verb string) string { return ", " + string(rune('a'+call)) + " " + verb }
		for call := range calls {
			story += step(call, "asks")
		}
		for _, call := range rng.Perm(calls) {
			if call != winner {
				story += step(call, "quits")
			}
		}
		story += ", z succeeds" + step(winner, "succeeds")
		newer, open := uint64(calls-1-winner), openAfter(t, schema.FormatLedger, story)
		if open < newer || newer == 0 && open > 0 || openAfter(t, schema.FormatLedger, story+", y asks, y succeeds") > 0 {
			t.Errorf("%s: %d failures are open, and %d calls were newer", story, open, newer)
		}
	}
}

func TestLateSuccessesOfManyRunsLeaveNoFailure(t *testing.T) {
	const runs = 2 * jobs.MaxOpenFailures
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var steps []string
		for _, verb := range []string{"asks shared", "vanishes", "succeeds"} {
			for _, run := range rng.Perm(runs) {
				steps = append(steps, string(rune('a'+run))+" "+verb)
			}
		}
		story := strings.Join(steps, ", ")
		open := openAfter(t, schema.FormatLedger, story)
		if open != 0 {
			t.Errorf("%s: %d failures are open", story, open)
		}
	}
}

func TestGuestClosesTheFailureOfItsStaleTicket(t *testing.T) {
	b := newJobBench(t, schema.FormatLedger)
	b.do(new(callRequest("test", "test", request.StaleTicketLock)).GiveUp(schema.Ask{}, 0))
	step := callRequest("test", "test", "board")
	b.run(step, 0, schema.Exited(0))
	b.wantOpen("stale-ticket:ann::1")
	step, _ = b.underReservation(step)
	b.run(step, 0, schema.Exited(0))
	b.wantOpen("")
}

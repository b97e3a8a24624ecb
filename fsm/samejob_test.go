package fsm

import (
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

// modelCall is a call as its user sees it. line stands for its locks, host, directory and words.
type modelCall struct {
	user, name   string
	program      string
	implied      bool
	line         uint64
	asked        []string
	began, ended schema.Millis // true times
	stamp        schema.Millis // ended, by the leader's clock
	reservation  schema.Ticket
}

// modelJob has a given name, or a program and either an implied name or a line.
type modelJob struct {
	lock, user, name, program string
	line                      uint64
}

// failureModel has the last open failure of each job.
type failureModel map[modelJob]modelCall

func (m failureModel) fail(c modelCall, locks []string) {
	for _, lock := range locks {
		switch {
		case c.name == "":
			m[modelJob{lock, c.user, "", c.program, c.line}] = c
		case c.implied:
			m[modelJob{lock, c.user, c.name, c.program, 0}] = c
		default:
			m[modelJob{lock, c.user, c.name, "", 0}] = c
		}
	}
}

func (m failureModel) succeed(c modelCall) {
	for _, lock := range c.asked {
		byHand := c.name == "" && m.repeatsOneName(c, lock)
		maps.DeleteFunc(m, func(job modelJob, f modelCall) bool {
			sameName := f.name != "" && f.name == c.name && (f.program == c.program || !f.implied && !c.implied)
			repeats := f.line == c.line && c.began >= f.ended
			return f.user == c.user && job.lock == lock && (sameName || repeats && (f.name == "" || byHand))
		})
	}
}

// repeatsOneName reports whether the named failures with the line of a call have one name, and came before the call.
func (m failureModel) repeatsOneName(c modelCall, lock string) bool {
	names, early := map[string]bool{}, false
	for job, f := range m {
		if job.lock == lock && f.user == c.user && f.line == c.line && f.name != "" {
			names[f.name], early = true, early || c.began < f.ended
		}
	}
	return len(names) == 1 && !early
}

func randomCall(rng *rand.Rand, n int) schema.Acquire {
	shapes := []schema.Acquire{
		{Locks: []string{"a"}},
		{Locks: []string{"a"}, Mode: schema.Shared},
		{Locks: []string{"a", "b"}},
		{Locks: []string{"b", "c"}, Choice: schema.All},
		{Locks: []string{"pool"}, Mode: schema.Slots, Slots: 3},
	}
	shape := rng.IntN(len(shapes))
	a := shapes[shape]
	a.Owner, a.ID, a.Block = []string{"h_1_ann", "h_1_bob"}[rng.IntN(5)/4], schema.RequestID{1, byte(n), byte(n >> 8)}, true
	words := rng.IntN(3)
	a.Job.Reports, a.Command = true, []string{"backup", "backup", "report"}[words]
	a.Call = schema.Call{Name: []string{"", "", "x", "y"}[rng.IntN(4)], Digest: uint64(1 + 3*shape + words), Age: rng.Uint32N(4)}
	a.ImpliedName = a.Call.Name == "x" && rng.IntN(3) > 0
	return a
}

// underReservation reserves one of the request's locks, if one is free, and makes the request its guest.
func (b *jobBench) underReservation(a schema.Acquire) (schema.Acquire, schema.Ticket) {
	r := b.do(schema.Acquire{Owner: "pipeline", ID: a.ID, Locks: a.Locks, Limit: 100 * aDay, Extras: schema.Extras{Terms: &schema.Terms{Reason: "test", Ticket: schema.Ticket{Seal: schema.Seal{1}}}}})
	if r.Code == schema.Refused {
		b.Fatal(r.Reason)
	}
	if r.Code != schema.Granted {
		return a, schema.Ticket{}
	}
	a.Locks, a.Terms = r.Locks, &schema.Terms{Ticket: schema.Ticket{Fence: r.Fence, Seal: schema.Seal{1}}}
	return a, a.Terms.Ticket
}

// stepClock sets the leader's clock forward or back. No call is on its way meanwhile.
func (b *jobBench) stepClock(rng *rand.Rand) {
	b.wall = 1000*aDay + []schema.Millis{0, 50, 20_000, anHour, aDay}[rng.IntN(5)]
	b.do(schema.Tick{})
	b.now += 4
}

func TestRandomHistoriesCloseOnlyTheSameJob(t *testing.T) {
	for seed := range uint64(60) {
		format := min(schema.FormatCalls+seed%4, schema.FormatSameJob)
		rng, b, model := rand.New(rand.NewPCG(seed, 0)), newJobBench(t, format), failureModel{}
		calls, live := map[schema.Ask]modelCall{}, []schema.Ask{}
		for step := range 400 {
			if format >= schema.FormatSameJob && rng.IntN(10) == 0 {
				b.stepClock(rng)
			}
			if len(live) <= rng.IntN(6) {
				a := randomCall(rng, step)
				c := modelCall{user: a.UserName(), name: a.Call.Name, program: a.Command, line: a.Call.Digest, asked: a.Locks}
				c.implied = a.ImpliedName && format >= schema.FormatSameJob
				hasChoice := len(a.Locks) > 1 && a.Choice == schema.Any
				if format >= schema.FormatSameJob && hasChoice && rng.IntN(2) == 0 {
					a, c.reservation = b.underReservation(a)
				}
				b.do(a)
				c.began = b.now - min(b.now, schema.Millis(a.Call.Age))
				live = append(live, schema.Ask{Node: 1, Seq: b.seq})
				calls[schema.Ask{Node: 1, Seq: b.seq}] = c
				continue
			}
			i := rng.IntN(len(live))
			c := calls[live[i]]
			h, w := b.m.Claim(live[i])
			live, c.ended, c.stamp = slices.Delete(live, i, i+1), b.now+1, b.wall+b.now+1
			switch ending := rng.IntN(6); {
			case w != nil && ending < 3:
				b.do(schema.Withdraw{Ask: w.Ask})
			case w != nil:
				b.do(w.Request.GiveUp(w.Ask, 0))
				model.fail(c, c.asked)
			case ending < 2:
				b.do(schema.Release{Fence: h.Fence, Exit: []schema.Exit{schema.Exited(3), schema.ExitUnknown}[ending]})
				model.fail(c, h.Locks)
			case ending == 2 && len(c.asked) == 1: // the status comes late
				b.do(schema.Release{Fence: h.Fence})
				b.do(schema.Release{Fence: h.Fence, Owner: h.Owner, Locks: h.Locks, Exit: schema.Exited(0)})
				model.succeed(c)
			default:
				b.do(schema.Release{Fence: h.Fence, Exit: []schema.Exit{schema.Exited(0), schema.Accepted(24)}[ending%2]})
				model.succeed(c)
			}
			if c.reservation != (schema.Ticket{}) {
				b.do(schema.Unreserve{Ticket: c.reservation})
			}
			if step%16 == 0 {
				b.m = restored(t, b.m)
			}
			got := map[modelJob]schema.Millis{}
			for _, j := range b.m.AllResults() {
				if j.Failure != nil {
					got[modelJob{j.Lock, j.User, j.Name, j.Program, j.Call}] = j.Failure.Ended
				}
			}
			if !maps.EqualFunc(got, model, func(ended schema.Millis, f modelCall) bool { return ended == f.stamp }) {
				t.Fatalf("seed %d, step %d, after %+v:\n got %v\nwant %v", seed, step, c, got, model)
			}
		}
	}
}

func callRequest(program, name string, locks ...string) schema.Acquire {
	a := jobRequest("ann", program, locks...)
	a.Call = schema.Call{Name: name, Digest: 7}
	return a
}

func (b *jobBench) wantExpected(want ...string) {
	b.Helper()
	var got []string
	for _, j := range b.m.AllResults() {
		if j.Expected {
			got = append(got, fmt.Sprint(j.Lock, ":", j.Program, j.Name, ":", j.Success != nil))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		b.Errorf("expected, with a success: got %q, want %q", got, want)
	}
}

func TestSuccessCountsOnlyForItsLockAndItsJob(t *testing.T) {
	b := newJobBench(t, schema.FormatCalls)
	b.run(callRequest("test", "ci", "a", "b"), 0, schema.Exited(1))
	b.do(schema.Acquire{Owner: "bob", Locks: []string{"a"}})
	b.run(callRequest("test", "ci", "a", "b"), 0, schema.Exited(0))
	b.run(callRequest("backup", "night", "db"), 0, schema.Exited(1))
	b.run(callRequest("backup", "", "db"), 0, schema.Exited(0)) // by hand
	b.wantOpen("")
	b.wantExpected("a:ci:false", "b:ci:true", "db:night:true")
}

func TestFailuresWithoutACallCloseAsBefore(t *testing.T) {
	for _, mode := range []schema.Mode{schema.Exclusive, schema.Shared} {
		b := newJobBench(t, schema.FormatResults)
		request := func(program, former string, words uint64) schema.Acquire {
			a := callRequest(program, "night", "db")
			a.Mode, a.Job.Digest, a.Call.Former = mode, words, crc32.ChecksumIEEE([]byte(former))
			return a
		}
		b.run(request("backup", "", 5), 0, schema.Exited(1))
		b.run(request("import a.csv", "", 6), 0, schema.Exited(1))
		b.do(schema.UseFormat{Format: schema.FormatCalls})
		b.run(request("import", "import b.csv", 8), 0, schema.Exited(0))
		b.wantOpen("db:ann:backup:1 db:ann:import a.csv:1")
		b.run(request("import", "import a.csv", 6), 0, schema.Exited(0))
		b.run(request("backup", "", 5), 0, schema.Exited(0))
		b.wantOpen("")
		b.wantExpected("db:night:true")
	}
}

func impliedRequest(program string) schema.Acquire {
	a := callRequest(program, "db", "db")
	a.Once, a.ImpliedName, a.Call.Digest = 1, true, uint64(crc32.ChecksumIEEE([]byte(program)))
	return a
}

func TestFailureUnderAnImpliedNameClosesOnlyByItsProgram(t *testing.T) {
	byHand, oldClient := impliedRequest("backup"), jobRequest("ann", "backup", "db")
	byHand.Once, byHand.ImpliedName, byHand.Call.Name, oldClient.Once = 0, false, "", 1
	for format, open := range map[uint64]string{schema.FormatResults: "db:ann:backup:1", schema.FormatCalls: "db:ann::1", schema.FormatSameJob: "db:ann:backup:1"} {
		for _, repair := range []schema.Acquire{impliedRequest("backup"), callRequest("backup", "db", "db"), byHand, oldClient} {
			b := newJobBench(t, format)
			b.run(impliedRequest("backup"), 5, schema.Exited(3))
			b.do(schema.UseFormat{Format: schema.FormatSameJob})
			b.run(impliedRequest("report"), 5, schema.Exited(0))
			b.wantOpen(open)
			b.run(repair, 5, schema.Exited(0))
			b.wantOpen("")
			b.run(impliedRequest("backup"), 5, schema.Exited(0))
			b.wantExpected("db:backupdb:true", "db:reportdb:true")
		}
	}
}

func TestRunInTheFutureServesNoSchedule(t *testing.T) {
	b := newJobBench(t, schema.FormatSameJob)
	after := func(span schema.Millis, c schema.Command, overdue bool) {
		t.Helper()
		b.now += span
		b.do(c)
		if s := b.m.Schedules()[0]; s.IsOverdue(b.m.unix) != overdue {
			t.Errorf("at %d: got %+v, want overdue: %v", b.m.unix, s, overdue)
		}
	}
	dismiss := schema.Dismiss{Selection: schema.Selection{Lock: "db"}}
	for range 2 {
		b.run(impliedRequest("backup"), anHour, schema.Exited(0))
	}
	after(0, dismiss, false)
	b.wall -= 365 * aDay
	after(3*anHour, schema.Tick{}, true)
	after(0, dismiss, false)
	b.run(impliedRequest("backup"), 5, schema.Exited(0))
	after(anHour, schema.Tick{}, false)
	after(aDay, schema.Tick{}, true)
	dismiss.For = 2 * aDay
	after(0, dismiss, false)
	after(aDay, schema.Tick{}, false)
}

func TestLostWaiterHasFailedUntilItsClientIsHeard(t *testing.T) {
	a := callRequest("sync", "", "a")
	a.ID, a.Turn, a.Block, a.Autounlock, a.Process = schema.RequestID{1}, 1, true, true, schema.Process{Host: "h", PID: 1}
	again, lost, report, excuse := a, a.GiveUp(schema.Ask{Node: 1, Seq: 4}, 0), a.GiveUp(schema.Ask{}, 0), a.GiveUp(schema.Ask{}, 0)
	again.Turn, lost.Lost, report.Exit, excuse.Exit = 2, true, schema.Unstarted(143), schema.ExitNotRun
	for _, loss := range []schema.Command{lost, schema.ProcessGone{Process: a.Process, QueueNumbers: []schema.QueueNumber{1}}, schema.Forget{Origins: []schema.Origin{a.Process.Origin()}}, schema.NodeGone{Node: 1}} {
		for _, c := range []struct {
			next schema.Command
			want string
		}{{again, ""}, {schema.Release{Owner: a.Owner, ID: a.ID, Locks: a.Locks}, ""}, {excuse, ""}, {report, "a:ann:sync:1"}} {
			b := newJobBench(t, schema.FormatCalls)
			b.do(schema.Acquire{Owner: "bob", Locks: a.Locks})
			b.do(a)
			apply(b.m, loss)
			b.wantOpen("a:ann:sync:1")
			b.do(c.next)
			b.do(c.next)
			b.wantOpen(c.want)
		}
	}
	b := newJobBench(t, schema.FormatCalls)
	b.do(again)
	b.do(lost) // the old server has been slower than the client
	b.wantOpen("")
}

func TestOnlyAnAcceptedStatusFinishesAJobThatGivesWay(t *testing.T) {
	for exit, opens := range map[schema.Exit]bool{schema.Accepted(0): false, schema.Exited(0): true} {
		run := jobs.Run{Fence: 1, Cause: schema.CauseDrained, Exit: exit, Job: schema.Job{Reports: true, Resumes: true}}
		if run.Opens() != opens || run.Job.Judge(schema.CauseBroken, exit) != schema.VerdictFailed {
			t.Errorf("exit %d opens a failure: %v", exit, !opens)
		}
	}
}

func TestCallsAreReadBackAtTheirLimits(t *testing.T) {
	b := newJobBench(t, schema.FormatCalls)
	do := func(c schema.Command) schema.Result {
		p, _, err := schema.DecodeProposal(schema.AppendProposal(nil, schema.Proposal{Command: c}))
		r := b.do(c)
		if err != nil || !reflect.DeepEqual(p.Command, c) || r.Code == schema.Refused {
			t.Fatalf("%T: %v; %s", c, err, r.Reason)
		}
		return r
	}
	long := strings.Repeat("\xff", schema.MaxName)
	a := callRequest(long[:schema.MaxProgram], long, long)
	a.Call, a.Block = schema.Call{Name: long, Digest: math.MaxUint64, Former: math.MaxUint32, Age: math.MaxUint32}, true
	do(schema.Release{Fence: do(a).Fence, Exit: schema.Accepted(255)})
	fence := do(a).Fence
	c := a.GiveUp(schema.Ask{}, math.MaxUint64)
	c.Exit, c.Reason, c.Turn, c.Window = schema.Unstarted(255), long[:schema.MaxHoldReason], math.MaxUint64, math.MaxUint64
	do(c)
	do(c)
	a.ID = schema.RequestID{255}
	do(a)
	do(schema.Dismiss{Selection: schema.Selection{Lock: long, Job: "other"}})
	b.wantOpen(long + ":ann::2")
	do(schema.Dismiss{Selection: schema.Selection{Lock: long, Job: long}, For: schema.MaxMute})
	b.wantOpen("")
	if b.m.Hold(fence).Call != a.Call || b.m.Snapshot().Waits()[0].Request.Call != a.Call || b.m.Mutes()[0].Job != long {
		t.Error("a snapshot has changed a call or a mute")
	}
	a.Call.Name += "x"
	if schema.Validate(a) == nil {
		t.Error("a longer name is valid")
	}
}

func TestCallCostsAHoldNoDetail(t *testing.T) {
	b := newJobBench(t, schema.FormatCalls)
	b.do(callRequest("make", "", "a"))
	b.do(callRequest("make", "b", "b"))
	if b.m.Hold(1).Detail != b.m.Hold(2).Detail || unsafe.Sizeof(schema.Call{}) > 32 {
		t.Errorf("two jobs have details of their own, or a Call has grown to %d bytes", unsafe.Sizeof(schema.Call{}))
	}
}

func TestJobTakesOverTheResultsUnderItsWrapper(t *testing.T) {
	for format := uint64(schema.FormatResults); format <= schema.FormatSameJob; format++ {
		for _, a := range []schema.Acquire{impliedRequest("timeout"), callRequest("timeout", "", "db"), callRequest("timeout", "night", "db")} {
			b := newJobBench(t, format)
			b.run(a, 5, schema.Exited(0))
			b.run(a, 5, schema.Exited(3))
			b.do(schema.UseFormat{Format: schema.FormatSameJob})
			a.Command, a.Call.Former = "backup", crc32.ChecksumIEEE([]byte("timeout"))
			b.run(a, 5, schema.Exited(0))
			b.wantOpen("")
			for _, j := range restored(t, b.m).AllResults() {
				if j.Expected != (j.Last.Program == "backup") {
					t.Errorf("format %d: got Expected = %v for %+v", format, j.Expected, j.JobID)
				}
			}
		}
	}
}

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
)

// modelCall is a call as its user sees it. line stands for its locks, host, directory and words.
type modelCall struct {
	user, name   string
	line         uint64
	asked        []string
	began, ended Millis
}

// modelJob has a name or a line.
type modelJob struct {
	lock, user, name string
	line             uint64
}

// failureModel has the last open failure of each job.
type failureModel map[modelJob]modelCall

func (m failureModel) fail(c modelCall, locks []string) {
	for _, lock := range locks {
		if c.name != "" {
			m[modelJob{lock, c.user, c.name, 0}] = c
		} else {
			m[modelJob{lock, c.user, "", c.line}] = c
		}
	}
}

func (m failureModel) succeed(c modelCall) {
	names := map[string]int{} // by lock: the named failures with the line of c
	for job, f := range m {
		if f.user == c.user && f.line == c.line && f.name != "" {
			names[job.lock]++
		}
	}
	maps.DeleteFunc(m, func(job modelJob, f modelCall) bool {
		sameName := f.name != "" && f.name == c.name
		repeats := f.line == c.line && c.began >= f.ended
		byHand := c.name == "" && names[job.lock] == 1
		return f.user == c.user && slices.Contains(c.asked, job.lock) && (sameName || repeats && (f.name == "" || byHand))
	})
}

func randomCall(rng *rand.Rand, n int) Acquire {
	shapes := []Acquire{
		{Locks: []string{"a"}},
		{Locks: []string{"a"}, Mode: Shared},
		{Locks: []string{"a", "b"}},
		{Locks: []string{"b", "c"}, Choice: All},
		{Locks: []string{"pool"}, Mode: Slots, Slots: 3},
	}
	shape := rng.IntN(len(shapes))
	a := shapes[shape]
	a.Owner, a.ID, a.Block = []string{"h_1_ann", "h_1_bob"}[rng.IntN(5)/4], RequestID{1, byte(n), byte(n >> 8)}, true
	a.Job.Reports, a.Command = true, "nice"
	a.Call = Call{Name: []string{"", "", "x", "y"}[rng.IntN(4)], Digest: uint64(1 + 2*shape + rng.IntN(2)), Age: rng.Uint32N(4)}
	return a
}

func TestRandomHistoriesCloseOnlyTheSameJob(t *testing.T) {
	for seed := range uint64(60) {
		rng, b, model := rand.New(rand.NewPCG(seed, 0)), newJobBench(t, FormatCalls), failureModel{}
		calls, live := map[Ask]modelCall{}, []Ask{}
		for step := range 400 {
			if len(live) <= rng.IntN(6) {
				a := randomCall(rng, step)
				b.do(a)
				live = append(live, Ask{1, b.seq})
				calls[Ask{1, b.seq}] = modelCall{a.UserName(), a.Call.Name, a.Call.Digest, a.Locks, b.m.unix - Millis(a.Call.Age), 0}
				continue
			}
			i := rng.IntN(len(live))
			c := calls[live[i]]
			h, w := b.m.Claim(live[i])
			live, c.ended = slices.Delete(live, i, i+1), 1000*aDay+b.now+1
			switch ending := rng.IntN(6); {
			case w != nil && ending < 3:
				b.do(Withdraw{w.Ask})
			case w != nil:
				b.do(w.Request.GiveUp(w.Ask, 0))
				model.fail(c, c.asked)
			case ending < 2:
				b.do(Release{Fence: h.Fence, Exit: []Exit{Exited(3), ExitUnknown}[ending]})
				model.fail(c, h.Locks)
			case ending == 2 && len(c.asked) == 1: // the status comes late
				b.do(Release{Fence: h.Fence})
				b.do(Release{Fence: h.Fence, Owner: h.Owner, Locks: h.Locks, Exit: Exited(0)})
				model.succeed(c)
			default:
				b.do(Release{Fence: h.Fence, Exit: []Exit{Exited(0), Accepted(24)}[ending%2]})
				model.succeed(c)
			}
			if step%16 == 0 {
				b.m = restored(t, b.m)
			}
			got := map[modelJob]Millis{}
			for _, j := range b.m.AllResults() {
				if j.Failure != nil {
					got[modelJob{j.Lock, j.User, j.Name, j.Call}] = j.Failure.Ended
				}
			}
			if !maps.EqualFunc(got, model, func(ended Millis, f modelCall) bool { return ended == f.ended }) {
				t.Fatalf("seed %d, step %d, after %+v:\n got %v\nwant %v", seed, step, c, got, model)
			}
		}
	}
}

func callRequest(program, name string, locks ...string) Acquire {
	a := jobRequest("ann", program, locks...)
	a.Call = Call{Name: name, Digest: 7}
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
	b := newJobBench(t, FormatCalls)
	b.run(callRequest("test", "ci", "a", "b"), 0, Exited(1))
	b.do(Acquire{Owner: "bob", Locks: []string{"a"}})
	b.run(callRequest("test", "ci", "a", "b"), 0, Exited(0))
	b.run(callRequest("backup", "night", "db"), 0, Exited(1))
	b.run(callRequest("backup", "", "db"), 0, Exited(0)) // by hand
	b.wantOpen("")
	b.wantExpected("a:ci:false", "b:ci:true", "db:night:true")
}

func TestFailuresWithoutACallCloseAsBefore(t *testing.T) {
	for _, mode := range []Mode{Exclusive, Shared} {
		b := newJobBench(t, FormatResults)
		request := func(program, former string, words uint64) Acquire {
			a := callRequest(program, "night", "db")
			a.Mode, a.Job.Digest, a.Call.Former = mode, words, crc32.ChecksumIEEE([]byte(former))
			return a
		}
		b.run(request("backup", "", 5), 0, Exited(1))
		b.run(request("import a.csv", "", 6), 0, Exited(1))
		b.do(UseFormat{FormatCalls})
		b.run(request("import", "import b.csv", 8), 0, Exited(0))
		b.wantOpen("db:ann:backup:1 db:ann:import a.csv:1")
		b.run(request("import", "import a.csv", 6), 0, Exited(0))
		b.run(request("backup", "", 5), 0, Exited(0))
		b.wantOpen("")
		b.wantExpected("db:night:true")
	}
}

func TestLostWaiterHasFailedUntilItsClientIsHeard(t *testing.T) {
	a := callRequest("sync", "", "a")
	a.ID, a.Turn, a.Block, a.Autounlock, a.Process = RequestID{1}, 1, true, true, Process{Host: "h", PID: 1}
	again, lost, report, excuse := a, a.GiveUp(Ask{1, 4}, 0), a.GiveUp(Ask{}, 0), a.GiveUp(Ask{}, 0)
	again.Turn, lost.Lost, report.Exit, excuse.Exit = 2, true, Unstarted(143), ExitNotRun
	for _, loss := range []Command{lost, ProcessGone{Process: a.Process, Tickets: []Ticket{1}}, Forget{Origins: []Origin{a.Process.Origin()}}, NodeGone{1}} {
		for _, c := range []struct {
			next Command
			want string
		}{{again, ""}, {Release{Owner: a.Owner, ID: a.ID, Locks: a.Locks}, ""}, {excuse, ""}, {report, "a:ann:sync:1"}} {
			b := newJobBench(t, FormatCalls)
			b.do(Acquire{Owner: "bob", Locks: a.Locks})
			b.do(a)
			apply(b.m, loss)
			b.wantOpen("a:ann:sync:1")
			b.do(c.next)
			b.do(c.next)
			b.wantOpen(c.want)
		}
	}
	b := newJobBench(t, FormatCalls)
	b.do(again)
	b.do(lost) // the old server has been slower than the client
	b.wantOpen("")
}

func TestOnlyAnAcceptedStatusFinishesAJobThatGivesWay(t *testing.T) {
	for exit, opens := range map[Exit]bool{Accepted(0): false, Exited(0): true} {
		run := JobRun{Fence: 1, Cause: CauseDrained, Exit: exit, Job: Job{Reports: true, Resumes: true}}
		if run.opens() != opens || run.Job.Judge(CauseBroken, exit) != VerdictFailed {
			t.Errorf("exit %d opens a failure: %v", exit, !opens)
		}
	}
}

func TestCallsAreReadBackAtTheirLimits(t *testing.T) {
	b := newJobBench(t, FormatCalls)
	do := func(c Command) Result {
		p, _, err := DecodeProposal(AppendProposal(nil, Proposal{Command: c}))
		r := b.do(c)
		if err != nil || !reflect.DeepEqual(p.Command, c) || r.Code == Refused {
			t.Fatalf("%T: %v; %s", c, err, r.Reason)
		}
		return r
	}
	long := strings.Repeat("\xff", MaxName)
	a := callRequest(long[:MaxProgram], long, long)
	a.Call, a.Block = Call{long, math.MaxUint64, math.MaxUint32, math.MaxUint32}, true
	do(Release{Fence: do(a).Fence, Exit: Accepted(255)})
	fence := do(a).Fence
	c := a.GiveUp(Ask{}, math.MaxUint64)
	c.Exit, c.Reason, c.Turn, c.Window = Unstarted(255), long[:MaxHoldReason], math.MaxUint64, math.MaxUint64
	do(c)
	do(c)
	a.ID = RequestID{255}
	do(a)
	do(Dismiss{Selection: Selection{Lock: long, Job: "other"}})
	b.wantOpen(long + ":ann::2")
	do(Dismiss{Selection: Selection{Lock: long, Job: long}, For: MaxMute})
	b.wantOpen("")
	if b.m.Hold(fence).Call != a.Call || b.m.Snapshot().Waits()[0].Request.Call != a.Call || b.m.Mutes()[0].Job != long {
		t.Error("a snapshot has changed a call or a mute")
	}
	a.Call.Name += "x"
	if Validate(a) == nil {
		t.Error("a longer name is valid")
	}
}

func TestCallCostsAHoldNoDetail(t *testing.T) {
	b := newJobBench(t, FormatCalls)
	b.do(callRequest("make", "", "a"))
	b.do(callRequest("make", "b", "b"))
	if b.m.Hold(1).Detail != b.m.Hold(2).Detail || unsafe.Sizeof(Call{}) > 32 {
		t.Errorf("two jobs have details of their own, or a Call has grown to %d bytes", unsafe.Sizeof(Call{}))
	}
}

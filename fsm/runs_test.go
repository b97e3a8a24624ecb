package fsm

import (
	"fmt"
	"math/rand"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

// tableWithRuns returns a table with all the parts of format 5.
func tableWithRuns(t testing.TB) *Machine {
	t.Helper()
	m := New()
	once := schema.Acquire{Owner: "ann", Locks: []string{"a"}, Block: true, Process: fullProcess(), Extras: schema.Extras{Once: 10}}
	waiter := once
	waiter.Owner, waiter.Extras = "bob", schema.Extras{Once: 10, Retry: true, Age: 1, Priority: 3, Inside: []schema.Outer{{Fence: 9}}}
	for i, c := range []schema.Command{schema.UseFormat{Format: 5}, once, schema.Release{Fence: 1, Exit: schema.Exited(0)}, once, waiter} {
		m.Apply(schema.Entry{Now: schema.Millis(i * 100), Unix: schema.Millis(1_800_000_000_000 + i*100), Proposals: []schema.Proposal{{Command: c}}})
	}
	mustCheck(t, m)
	return m
}

// runOnce asks for a lock with Once, releases it, and returns the result of the request.
func runOnce(m *Machine, name string, window schema.Millis) schema.Result {
	a := schema.Acquire{Owner: "ann", Locks: []string{name}, Extras: schema.Extras{Record: true, Once: window}}
	return m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: a}, {Command: schema.Release{Owner: "ann", Locks: a.Locks}}}}).Results[0]
}

func TestManyOtherRunsNeverMakeAScheduleRunTwice(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatRuns})
	runOnce(m, "nightly", 1000)
	for i := range 3 * schema.MaxHistories {
		runOnce(m, fmt.Sprint("job", i), 0)
		runOnce(m, "nightly", 0)
	}
	if len(m.Runs("job0")) != 0 || len(m.Runs(fmt.Sprint("job", 3*schema.MaxHistories-1))) != 1 || len(m.Runs("nightly")) != schema.MaxRuns {
		t.Error("want the oldest history forgotten, the latest kept, and no more than MaxRuns in one")
	}
	for i := range schema.MaxSchedules - 1 {
		runOnce(m, fmt.Sprint("schedule", i), 500)
	}
	if r := runOnce(m, "one-more", 500); r.Code != schema.Refused {
		t.Errorf("all windows are open: got %v, want a refusal", r.Code)
	}
	if now, later := m.Usage(0)[0], m.Usage(500)[0]; now.Used != now.Max || later.Used != 1 {
		t.Errorf("got %+v, and %+v after most windows; want a full table, and then one entry", now, later)
	}
	mustCheck(t, m)
	m.Apply(schema.Entry{Now: 500})
	if r := runOnce(m, "one-more", 500); r.Code != schema.Granted {
		t.Errorf("most windows have passed: got %v, want a grant", r)
	}
	if r := runOnce(m, "nightly", 1000); r.Code != schema.Skipped {
		t.Errorf("its window is still open: got %v, want it skipped", r.Code)
	}
	mustCheck(t, m)
}

func TestLongDeadlockIsFoundAndFitsIntoAResult(t *testing.T) {
	const n = 500
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatRuns})
	name := func(i int) []string { return []string{fmt.Sprint(i%n, strings.Repeat("\xff", 100))} }
	for i := range n {
		apply(m, schema.Acquire{Owner: name(i)[0], Locks: name(i)})
	}
	for i := range n {
		inner := schema.Acquire{Owner: "inner", Locks: name(i + 1), Block: true, Extras: schema.Extras{Inside: []schema.Outer{{Fence: schema.Fence(i + 1)}}}}
		r := m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: inner}}}).Results[0]
		if _, _, err := schema.DecodeResult(schema.AppendResult(nil, r)); err != nil || strings.HasSuffix(r.Reason, " more") != (i == n-1) {
			t.Fatalf("request %d: got the reason %q, %v", i, r.Reason, err)
		}
	}
}

func TestDeadlockIsFoundBehindALongQueue(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatRuns})
	for i := range 2 * maxSearch {
		apply(m, schema.Acquire{Owner: fmt.Sprint(i), Locks: []string{"a"}, Block: true})
	}
	inner := schema.Acquire{Owner: "inner", Locks: []string{"a"}, Block: true, Extras: schema.Extras{Inside: []schema.Outer{{Fence: 1}}}}
	if r := m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: inner}}}).Results[0]; r.Reason != `"0" holds "a" and waits for "a"` {
		t.Errorf("got the reason %q", r.Reason)
	}
}

func TestOtherNamesNeverPushOutAnEstablishedSchedule(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatRuns})
	runOnce(m, "before-the-upgrade", 10)
	apply(m, schema.UseFormat{Format: schema.FormatQueues})
	pass := func(span schema.Millis) { m.Apply(schema.Entry{Now: m.Now() + span}) }
	item := 0
	flood := func(window schema.Millis) (granted int) {
		for ; runOnce(m, fmt.Sprint("item", item), window).Code == schema.Granted; item++ {
			granted++
		}
		mustCheck(t, m)
		return granted
	}
	pass(10)
	flood(10)
	for range 2 {
		pass(10)
		runOnce(m, "between-two-floods", 10)
	}
	pass(10)
	m, err := restoreFlawless(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := flood(1000), schema.MaxSchedules-schema.MaxUnproven-1; got != want {
		t.Errorf("got room for %d new names, want %d", got, want)
	}
	for _, name := range []string{"before-the-upgrade", "between-two-floods"} {
		if r := runOnce(m, name, 10); r.Code != schema.Granted {
			t.Errorf("%s: got %+v, want a grant", name, r)
		}
	}
	if pass(schema.KeepEstablished + 1000); flood(10) != schema.MaxSchedules {
		t.Error("schedules that were given up long ago still take room")
	}
}

// Three hosts have the same crontab. Their starts scatter, and some requests wait for a leader.
func TestWindowAsLongAsThePeriodGivesOneRunForEachStart(t *testing.T) {
	rng := rand.New(rand.NewSource(1))
	for _, period := range []schema.Millis{2000, 60_000, 3_600_000, 86_400_000} {
		m := New()
		apply(m, schema.UseFormat{Format: schema.FormatQueues})
		for firing := range schema.Millis(200) {
			asked, runs := (firing+1)*period, 0
			leader := asked + schema.Millis(rng.Intn(3))*period/5
			for range 3 {
				asked += schema.Millis(rng.Intn(int(min(period/30, 10_000))))
				now := max(asked, leader)
				a := schema.Acquire{Owner: "cron", Locks: []string{"job"}, Extras: schema.Extras{Once: period, Age: now - asked}}
				if m.Apply(schema.Entry{Now: now, Proposals: []schema.Proposal{{Command: a}, {Command: schema.Release{Owner: "cron", Locks: a.Locks}}}}).Results[0].Code == schema.Granted {
					runs++
				}
			}
			if runs != 1 {
				t.Fatalf("period %d, start %d: got %d runs", period, firing, runs)
			}
		}
	}
}

func TestRunsOfASavedJobOutlastThoseOfOtherLocks(t *testing.T) {
	m := New()
	run := func(lock, owner string, job schema.Job, exit schema.Exit) {
		r := apply(m, schema.Acquire{Owner: owner, Locks: []string{lock}, Job: job, Extras: schema.Extras{Record: true}})
		apply(m, schema.Release{Fence: r.Results[0].Fence, Exit: exit})
	}
	apply(m, schema.UseFormat{Format: schema.LatestFormat})
	job := schema.Job{Resumes: true, Digest: 7}
	run("sum", "long", job, schema.ExitSaved)
	run("sum", "short", schema.Job{}, schema.Exited(0))
	for i := range 2 * schema.MaxHistories {
		run(fmt.Sprint("other", i), "ann", schema.Job{}, schema.Exited(0))
	}
	fence := apply(m, schema.Acquire{Owner: "long", Locks: []string{"sum"}, Job: job}).Results[0].Fence
	apply(m, schema.NoteCheckpoint{Owner: "long", Fence: fence, Turn: 1, Continues: true})
	if got := m.Hold(fence).Details().Intruder; got != "short" {
		t.Errorf("the intruder is %q, want short", got)
	}
}

// attempt runs the job "nightly" with a window of ten minutes. Its client has asked since the time asked.
func attempt(m *Machine, asked, now schema.Millis, exit schema.Exit) {
	applyEntry(m, schema.Entry{Now: now})
	a := schema.Acquire{Owner: "ann", Locks: []string{"nightly"}, Extras: schema.Extras{Record: true, Once: 600_000, Retry: true, Age: now - asked}}
	apply(m, a)
	apply(m, schema.Release{Owner: "ann", Locks: a.Locks, Exit: exit})
}

func TestOnlyASecondWindowGivesAPeriod(t *testing.T) {
	const day = schema.Millis(24 * 3_600_000)
	for _, c := range []struct{ attempts, each schema.Millis }{{3, 1000}, {3, 1_800_000}, {3 * schema.MaxRuns, 1000}} {
		m := New()
		apply(m, schema.UseFormat{Format: schema.LatestFormat})
		for night := range schema.Millis(2) {
			for i := range c.attempts {
				attempt(m, night*day, night*day+i*c.each, schema.Exited(1))
			}
			if s := m.Schedules()[0]; s.Runs != int(night)+1 {
				t.Errorf("%+v: night %d: got %+v", c, night+1, s)
			}
		}
		for range schema.MaxRuns {
			attempt(m, 2*day, 2*day, schema.Unstarted(127))
		}
		if s := m.Schedules()[0]; s.Runs < 2 || s.Period < day*9/10 {
			t.Errorf("%+v: failures to start have hidden the period: %+v", c, s)
		}
	}
}

func TestFailureToStartIsRememberedFromItsFormatOnAndSkipsNobody(t *testing.T) {
	for format, want := range map[uint64]int{schema.FormatUnstarted - 1: 0, schema.FormatUnstarted: 1} {
		m := New()
		apply(m, schema.UseFormat{Format: format})
		attempt(m, 0, 0, schema.Unstarted(127))
		if runs := m.Runs("nightly"); len(runs) != want {
			t.Errorf("format %d: got %d runs, want %d", format, len(runs), want)
		}
		runOnce(m, "nightly", 600_000)
		if len(m.Runs("nightly")) != want+1 {
			t.Errorf("format %d: the next host has not run the job", format)
		}
	}
}

func TestPeriodCoversWeekendsUntilTheJobHasNone(t *testing.T) {
	const hour, day, weekend = schema.Millis(3_600_000), 24, 62
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatPeriods})
	for h := range schema.Millis(10 * 7 * day) {
		officeOnly := h < 7*7*day
		if officeOnly && (h%day < 8 || h%day > 18 || h/day%7 > 4) {
			continue
		}
		applyEntry(m, schema.Entry{Now: h * hour})
		runOnce(m, "sync", 1000)
		s := m.Schedules()[0]
		if officeOnly && h > 7*day && s.Period != weekend*hour || h%day == 18 && s.Recent != hour {
			t.Fatalf("hour %d: got %+v, want the period of a weekend, and recently an hour", h, s)
		}
		var snapshot []byte
		err := m.Snapshot().Encode(func(b []byte) error { snapshot = append(snapshot, b...); return nil })
		if err == nil {
			m, err = restoreFlawless(snapshot)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if s := m.Schedules()[0]; s.Period != hour {
		t.Errorf("after three weeks without a pause: got %+v, want the period of an hour", s)
	}
}

func onceRequest(name string) schema.Acquire {
	a := jobRequest("ann", "work", "db")
	a.Once, a.Call = anHour, schema.Call{Name: name, Digest: 7}
	return a
}

// tableWithOnceJobs returns a table with a schedule that has a run without a name, a failed job and a running one.
func tableWithOnceJobs(t testing.TB) *Machine {
	m := New()
	unnamed := onceRequest("")
	unnamed.Once = 1
	apply(m, schema.UseFormat{Format: schema.FormatOnceJobs}, unnamed, schema.Release{Fence: 1, Exit: schema.Exited(0)})
	m.Apply(schema.Entry{Now: 2 * anHour, Proposals: []schema.Proposal{
		{Command: onceRequest("vacuum")}, {Command: schema.Release{Fence: 2, Exit: schema.Exited(3)}}, {Command: onceRequest("backup")},
	}})
	mustCheck(t, m)
	if runs := m.Runs("db"); len(runs) != 2 || runs[0].JobName != "" || runs[1].JobName != "vacuum" || m.Hold(3) == nil {
		t.Fatalf("the runs are %+v, and the holders %+v", runs, m.Holders("db"))
	}
	return m
}

func TestEachOfManyJobsUnderOneLockRunsOnce(t *testing.T) {
	b := newJobBench(t, schema.FormatOnceJobs)
	for i := range schema.MaxOnceJobs {
		b.run(onceRequest(fmt.Sprint("job", i)), 0, schema.Exited(0))
	}
	b.wantOpen("")
	if r := b.do(onceRequest("job0")); r.Code != schema.Skipped {
		t.Errorf("the first job, again: %+v", r)
	}
	if r := b.do(onceRequest("another")); r.Code != schema.Refused || !strings.Contains(r.Reason, "use more locks") {
		t.Errorf("a job that the table cannot remember: %+v", r)
	}
	b.now += anHour
	b.run(onceRequest("another"), 0, schema.Exited(0))
	b.wantOpen("")
}

func TestJobNamesOfOnceCountForTheirUsersShare(t *testing.T) {
	b := newJobBench(t, schema.FormatOnceJobs)
	b.do(schema.SetMemory{Bytes: 64 << 20})
	request := func(i int) schema.Acquire {
		a := onceRequest(fmt.Sprint("job", i))
		a.Locks = []string{fmt.Sprint("db", i/100)}
		return a
	}
	i := 0
	for ; i <= int(share.Bound(share.Schedules, b.m.memory)); i++ {
		a := request(i)
		r := b.do(a)
		if r.Code != schema.Granted {
			break
		}
		b.do(schema.Release{Fence: r.Fence, Exit: schema.Exited(0)})
	}
	if i > int(share.Bound(share.Schedules, b.m.memory)) {
		t.Fatalf("the table remembers %d jobs, which is more than its bound", i)
	}
	b.wantOpen("")
	b.now += 2 * anHour
	b.run(request(i), 0, schema.Exited(0))
	err := b.m.Check()
	if err != nil {
		t.Error(err)
	}
}

func TestFirstRunsOfTwoJobsShowNoPeriod(t *testing.T) {
	b := newJobBench(t, schema.FormatOnceJobs)
	for day := range 3 {
		b.run(onceRequest("vacuum"), 300_000, schema.Exited(0))
		b.run(onceRequest("backup"), 0, schema.Exited(0))
		s := b.m.Schedules()[0]
		if s.IsOverdue(b.m.unix+aDay) || s.IsOverdue(b.m.unix+2*aDay) != (day > 0) {
			t.Errorf("day %d: %+v at %d", day, s, b.m.unix)
		}
		b.now += aDay
	}
}

func TestNamedRunWithoutAStatusStaysOpenUntilASuccess(t *testing.T) {
	for holds, failures := range map[string]string{
		"release": "1", "gone": "1", "left gone": "1", "promise left gone": "1", "release, release": "2", "dead, release": "2", "0, release": "1",
		"release, undo": "1", "gone 1": "1", "gone release": "1",

		"undo": "", "gone 0": "", "left gone 0": "", "release, 0": "", "dead, release, gone, release, release, 0": "",
	} {
		t.Run(holds, func(t *testing.T) {
			b := newJobBench(t, schema.FormatStatuses)
			for steps := range strings.SplitSeq(holds, ", ") {
				b.hold(libraryRequest(), steps)
			}
			if failures != "" {
				failures = "db:ann::" + failures
			}
			b.wantOpen(failures)
			b.do(schema.Dismiss{Selection: schema.Selection{Lock: "db"}})
			b.wantOpen("")
		})
	}
}

func TestOnlyNamedRunsOfTheNewFormatNeedAStatus(t *testing.T) {
	for format, name := range map[uint64]string{schema.FormatStatuses - 1: "export", schema.FormatStatuses: ""} {
		b := newJobBench(t, format)
		a := libraryRequest()
		a.Call.Name, a.Record = name, true
		b.hold(a, "release")
		b.hold(a, "gone")
		b.wantOpen("")
	}
}

func TestResultsWithoutAJobNameAreEvictedFirst(t *testing.T) {
	for format, kept := range map[uint64]bool{schema.FormatNamedFirst - 1: false, schema.FormatNamedFirst: true} {
		b := newJobBench(t, format)
		b.do(schema.SetMemory{Bytes: 64 << 20})
		named := jobRequest("ann", "backup", "db")
		named.Call = schema.Call{Name: "backup", Digest: 7}
		b.run(named, 0, schema.Exited(0))
		const leastResult = 700 // bytes
		for i := range share.CallResultBytes(b.m.memory)/leastResult + 1 {
			record := jobRequest("ann", "import", fmt.Sprint("record/", i))
			record.Call.Digest = 1
			b.run(record, 0, schema.Exited(uint8(i%2)))
		}
		if got := len(b.m.Results("db")) > 0; got != kept {
			t.Errorf("format %d: the named result is kept: %v, want %v", format, got, kept)
		}
	}
}

package fsm

import (
	"fmt"
	"math/rand"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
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

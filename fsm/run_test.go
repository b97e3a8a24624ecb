package fsm

import (
	"fmt"
	"math/rand"
	"strings"
	"testing"
)

// tableWithRuns returns a table with all the parts of format 5.
func tableWithRuns(t testing.TB) *Machine {
	t.Helper()
	m := New()
	once := Acquire{Owner: "ann", Locks: []string{"a"}, Block: true, Process: fullProcess(), Extras: Extras{Once: 10}}
	waiter := once
	waiter.Owner, waiter.Extras = "bob", Extras{Once: 10, Retry: true, Age: 1, Priority: 3, Inside: []Outer{{Fence: 9}}}
	for i, c := range []Command{UseFormat{Format: 5}, once, Release{Fence: 1, Exit: Exited(0)}, once, waiter} {
		m.Apply(Entry{Now: Millis(i * 100), Unix: Millis(1_800_000_000_000 + i*100), Proposals: []Proposal{{Command: c}}})
	}
	mustCheck(t, m)
	return m
}

// runOnce asks for a lock with Once, releases it, and returns the result of the request.
func runOnce(m *Machine, name string, window Millis) Result {
	a := Acquire{Owner: "ann", Locks: []string{name}, Extras: Extras{Record: true, Once: window}}
	return m.Apply(Entry{Proposals: []Proposal{{Command: a}, {Command: Release{Owner: "ann", Locks: a.Locks}}}}).Results[0]
}

func TestManyOtherRunsNeverMakeAScheduleRunTwice(t *testing.T) {
	m := New()
	apply(m, UseFormat{Format: FormatRuns})
	runOnce(m, "nightly", 1000)
	for i := range 3 * maxHistories {
		runOnce(m, fmt.Sprint("job", i), 0)
		runOnce(m, "nightly", 0)
	}
	if len(m.Runs("job0")) != 0 || len(m.Runs(fmt.Sprint("job", 3*maxHistories-1))) != 1 || len(m.Runs("nightly")) != MaxRuns {
		t.Error("want the oldest history forgotten, the latest kept, and no more than MaxRuns in one")
	}
	for i := range maxSchedules - 1 {
		runOnce(m, fmt.Sprint("schedule", i), 500)
	}
	if r := runOnce(m, "one-more", 500); r.Code != Refused {
		t.Errorf("all windows are open: got %v, want a refusal", r.Code)
	}
	if now, later := m.Usage(0)[0], m.Usage(500)[0]; now.Used != now.Max || later.Used != 1 {
		t.Errorf("got %+v, and %+v after most windows; want a full table, and then one entry", now, later)
	}
	mustCheck(t, m)
	m.Apply(Entry{Now: 500})
	if r := runOnce(m, "one-more", 500); r.Code != Granted {
		t.Errorf("most windows have passed: got %v, want a grant", r)
	}
	if r := runOnce(m, "nightly", 1000); r.Code != Skipped {
		t.Errorf("its window is still open: got %v, want it skipped", r.Code)
	}
	mustCheck(t, m)
}

func TestLongDeadlockIsFoundAndFitsIntoAResult(t *testing.T) {
	const n = 500
	m := New()
	apply(m, UseFormat{Format: FormatRuns})
	name := func(i int) []string { return []string{fmt.Sprint(i%n, strings.Repeat("\xff", 100))} }
	for i := range n {
		apply(m, Acquire{Owner: name(i)[0], Locks: name(i)})
	}
	for i := range n {
		inner := Acquire{Owner: "inner", Locks: name(i + 1), Block: true, Extras: Extras{Inside: []Outer{{Fence: Fence(i + 1)}}}}
		r := m.Apply(Entry{Proposals: []Proposal{{Command: inner}}}).Results[0]
		if _, _, err := DecodeResult(AppendResult(nil, r)); err != nil || strings.HasSuffix(r.Reason, " more") != (i == n-1) {
			t.Fatalf("request %d: got the reason %q, %v", i, r.Reason, err)
		}
	}
}

func TestDeadlockIsFoundBehindALongQueue(t *testing.T) {
	m := New()
	apply(m, UseFormat{Format: FormatRuns})
	for i := range 2 * maxSearch {
		apply(m, Acquire{Owner: fmt.Sprint(i), Locks: []string{"a"}, Block: true})
	}
	inner := Acquire{Owner: "inner", Locks: []string{"a"}, Block: true, Extras: Extras{Inside: []Outer{{Fence: 1}}}}
	if r := m.Apply(Entry{Proposals: []Proposal{{Command: inner}}}).Results[0]; r.Reason != `"0" holds "a" and waits for "a"` {
		t.Errorf("got the reason %q", r.Reason)
	}
}

func TestOtherNamesNeverPushOutAnEstablishedSchedule(t *testing.T) {
	m := New()
	apply(m, UseFormat{Format: FormatRuns})
	runOnce(m, "before-the-upgrade", 10)
	apply(m, UseFormat{Format: FormatQueues})
	pass := func(span Millis) { m.Apply(Entry{Now: m.Now() + span}) }
	item := 0
	flood := func(window Millis) (granted int) {
		for ; runOnce(m, fmt.Sprint("item", item), window).Code == Granted; item++ {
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
	if got, want := flood(1000), maxSchedules-maxUnproven-1; got != want {
		t.Errorf("got room for %d new names, want %d", got, want)
	}
	for _, name := range []string{"before-the-upgrade", "between-two-floods"} {
		if r := runOnce(m, name, 10); r.Code != Granted {
			t.Errorf("%s: got %+v, want a grant", name, r)
		}
	}
	if pass(keepEstablished + 1000); flood(10) != maxSchedules {
		t.Error("schedules that were given up long ago still take room")
	}
}

// Three hosts have the same crontab. Their starts scatter, and some requests wait for a leader.
func TestWindowAsLongAsThePeriodGivesOneRunForEachStart(t *testing.T) {
	rng := rand.New(rand.NewSource(1))
	for _, period := range []Millis{2000, 60_000, 3_600_000, 86_400_000} {
		m := New()
		apply(m, UseFormat{Format: FormatQueues})
		for firing := range Millis(200) {
			asked, runs := (firing+1)*period, 0
			leader := asked + Millis(rng.Intn(3))*period/5
			for range 3 {
				asked += Millis(rng.Intn(int(min(period/30, 10_000))))
				now := max(asked, leader)
				a := Acquire{Owner: "cron", Locks: []string{"job"}, Extras: Extras{Once: period, Age: now - asked}}
				if m.Apply(Entry{Now: now, Proposals: []Proposal{{Command: a}, {Command: Release{Owner: "cron", Locks: a.Locks}}}}).Results[0].Code == Granted {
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
	run := func(lock, owner string, job Job, exit Exit) {
		r := apply(m, Acquire{Owner: owner, Locks: []string{lock}, Job: job, Extras: Extras{Record: true}})
		apply(m, Release{Fence: r.Results[0].Fence, Exit: exit})
	}
	apply(m, UseFormat{LatestFormat})
	job := Job{Resumes: true, Digest: 7}
	run("sum", "long", job, ExitSaved)
	run("sum", "short", Job{}, Exited(0))
	for i := range 2 * maxHistories {
		run(fmt.Sprint("other", i), "ann", Job{}, Exited(0))
	}
	fence := apply(m, Acquire{Owner: "long", Locks: []string{"sum"}, Job: job}).Results[0].Fence
	apply(m, NoteCheckpoint{Owner: "long", Fence: fence, Turn: 1, Continues: true})
	if got := m.Hold(fence).Details().Intruder; got != "short" {
		t.Errorf("the intruder is %q, want short", got)
	}
}

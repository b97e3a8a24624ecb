package fsm

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// libraryRequest has a name, but neither a command nor a promise of a status.
func libraryRequest() schema.Acquire {
	return schema.Acquire{
		Owner: "h_1_ann", Locks: []string{"db"}, Call: schema.Call{Name: "export", Digest: 7},
		Process: schema.Process{Host: "h", PID: 1}, Autounlock: true, Lease: 10_000,
	}
}

// hold takes the lock, and carries out the steps, which are words.
func (b *jobBench) hold(a schema.Acquire, steps string) {
	b.Helper()
	a.SignsOff = strings.HasPrefix(steps, "promise")
	f := b.do(a).Fence
	release := func(exit schema.Exit) schema.Command {
		return schema.Release{Owner: a.Owner, Locks: a.Locks, Fence: f, Exit: exit}
	}
	for step := range strings.FieldsSeq(strings.TrimPrefix(steps, "promise")) {
		if step == "expire" {
			b.now += a.Lease
		}
		b.do(map[string]schema.Command{
			"died": schema.NoteExit{Fence: f, Died: true}, "left": schema.NoteExit{Owner: a.Owner, Fence: f}, "stranger": schema.NoteExit{Owner: "bob", Fence: f},
			"gone": schema.ProcessGone{Process: a.Process, Fences: []schema.Fence{f}}, "break": schema.Break{Fence: f, By: "root"}, "expire": schema.Tick{},
			"release": release(schema.ExitUnknown), "undo": release(a.Undone()), "dead": release(schema.ExitDied), "0": release(schema.Exited(0)), "1": release(schema.Exited(1)),
			"lapsed": release(schema.Exited(schema.StatusLost)),
		}[step])
	}
	if b.m.Hold(f) != nil {
		b.Fatalf("the hold outlasts %q", steps)
	}
}

func TestEndsOfANamedHolderWithoutAStatus(t *testing.T) {
	for holds, failures := range map[string]string{
		"died gone": "1", "promise gone": "1", "promise stranger gone": "1", "promise left died gone": "1", "dead": "1",
		"break": "1", "left break": "1", "expire": "1", "promise expire": "1",

		"gone": "", "left gone": "", "promise left gone": "", "promise left expire": "", "release": "", "promise release": "", "promise gone 0": "",

		"dead, release": "", "break, dead, left gone": "", "expire, 0": "", "dead, gone": "1", "dead, undo": "1", "dead, break": "2",
		"gone dead": "1", "gone dead dead": "1", "left gone dead": "", "gone dead, release": "", "dead, gone release": "",
		"died gone release": "1", "1, gone release": "1", "dead, break release": "2", "dead, gone undo": "1",
		"lapsed": "1", "lapsed, release": "", "lapsed, left gone": "",
		"1, release": "1", "1, left gone": "1", "dead, 1, release": "2", "1, dead, release": "1", "1, dead, dead, release, release": "2",
	} {
		t.Run(holds, func(t *testing.T) {
			b := newJobBench(t, schema.FormatDeaths)
			for steps := range strings.SplitSeq(holds, ", ") {
				a := libraryRequest()
				a.Record = strings.Contains(steps, "gone ") // a late release finds only a run
				b.hold(a, steps)
			}
			if failures != "" {
				failures = "db:ann::" + failures
			}
			b.wantOpen(failures)
			for _, j := range b.m.AllResults() {
				if j.Success != nil && !strings.Contains(holds, "0") {
					t.Errorf("a success without a status: %+v", j.Success)
				}
			}
		})
	}
}

func TestNamedGuestFailsIfTheEndOfItsParentEndsIt(t *testing.T) {
	for format, want := range map[uint64]string{schema.FormatDeaths - 1: "", schema.FormatDeaths: "db:ann::1"} {
		b := newJobBench(t, format)
		guest, ticket := b.underReservation(libraryRequest())
		b.do(guest)
		b.do(schema.Unreserve{Ticket: ticket, By: "pipeline"})
		b.now += guest.Lease
		b.do(schema.Tick{})
		b.wantOpen(want)
	}
}

func TestDeathOfAJobThatOffersATicketIsAFailure(t *testing.T) {
	for steps, want := range map[string]string{"died gone": "db:ann::1", "promise gone": "db:ann::1", "promise left gone": ""} {
		b := newJobBench(t, schema.FormatDeaths)
		a := libraryRequest()
		a.Notice, a.Guests, a.Terms = 5000, true, &schema.Terms{Ticket: schema.Ticket{Seal: schema.Seal{1}}}
		b.hold(a, steps)
		b.wantOpen(want)
	}
}

func TestLateDeathReachesTheRuns(t *testing.T) {
	for name, want := range map[string]schema.Exit{"export": schema.ExitDied, "": schema.ExitUnknown} {
		b := newJobBench(t, schema.FormatDeaths)
		a := libraryRequest()
		a.Call.Name, a.Record = name, true
		b.hold(a, "gone dead")
		if got := b.m.Runs("db")[0].Exit; got != want {
			t.Errorf("job %q: got the exit %d, want %d", name, got, want)
		}
	}
}

func TestReleaseClosesDeathsUnderEveryLockOfItsChoice(t *testing.T) {
	b := newJobBench(t, schema.FormatDeaths)
	a := libraryRequest()
	a.Locks = []string{"db", "spare"}
	b.hold(a, "dead")
	b.wantOpen("db:ann::1")
	b.do(schema.Acquire{Owner: "bob", Locks: []string{"db"}})
	b.hold(a, "release")
	b.wantOpen("")
}

func TestRefusedWaiterHasFailedOnceWithOrWithoutItsReport(t *testing.T) {
	for _, how := range []string{"its parent ends", "its pool shrinks"} {
		for format, want := range map[uint64]string{schema.FormatDeaths - 1: "", schema.FormatDeaths: "db:ann::1"} {
			b := newJobBench(t, format)
			a := jobRequest("ann", "export", "db")
			a.ID, a.Call, a.Block = schema.RequestID{1}, schema.Call{Name: "export", Digest: 7}, true
			a.Mode, a.Slots, a.Terms = schema.Slots, 2, &schema.Terms{Take: 2}
			var refusal schema.Command = schema.SetSlots{Lock: "db", Count: 1}
			terms := schema.Terms{Take: 2, Reason: "test", Ticket: schema.Ticket{Seal: schema.Seal{1}}}
			parent := b.do(schema.Acquire{Owner: "pipeline", Locks: a.Locks, Mode: schema.Slots, Slots: 2, Limit: aDay, Extras: schema.Extras{Terms: &terms}})
			if how == "its parent ends" {
				a.Terms.Ticket = schema.Ticket{Fence: parent.Fence, Seal: schema.Seal{1}}
				b.do(schema.Acquire{Owner: "bob", Locks: a.Locks, Mode: schema.Slots, Slots: 2, Extras: schema.Extras{Terms: a.Terms}})
				refusal = schema.Unreserve{Ticket: a.Terms.Ticket, By: "pipeline"}
			}
			if r := b.do(a); r.Code != schema.Queued {
				t.Fatalf("%s: %+v", how, r)
			}
			b.do(refusal)
			b.wantOpen(want)
			report := a.GiveUp(schema.Ask{}, 0)
			report.Exit = schema.Unstarted(76)
			b.do(report)
			b.wantOpen("db:ann::1")
		}
	}
}

func TestNoteOfAnExitEndsNoHold(t *testing.T) {
	b := newJobBench(t, schema.FormatDeaths)
	f := b.do(libraryRequest()).Fence
	b.do(schema.NoteExit{Fence: f, Died: true})
	b.do(schema.NoteExit{Fence: f})
	b.wantOpen("")
	if b.m.Hold(f) == nil {
		t.Error("the hold has ended")
	}
}

func TestOnlyTheSameJobClosesADeath(t *testing.T) {
	b := newJobBench(t, schema.FormatDeaths)
	b.hold(libraryRequest(), "dead")
	otherName, otherUser, unnamed := libraryRequest(), libraryRequest(), libraryRequest()
	otherName.Call.Name, otherUser.Owner, unnamed.Call.Name, unnamed.Record = "import", "h_1_bob", "", true
	for _, a := range []schema.Acquire{otherName, otherUser, unnamed} {
		b.hold(a, "release")
	}
	b.hold(unnamed, "dead")
	b.hold(unnamed, "gone dead")
	b.hold(unnamed, "promise died gone")
	b.wantOpen("db:ann::1")
}

func TestDeathsCountOnlyFromTheirFormatOn(t *testing.T) {
	b := newJobBench(t, schema.FormatDeaths-1)
	b.hold(libraryRequest(), "break")
	b.hold(libraryRequest(), "died gone")
	b.wantOpen("")
}

func TestSavedJobIsOpenUntilItIsContinued(t *testing.T) {
	for format, want := range map[uint64]string{schema.FormatDeaths - 1: "", schema.FormatDeaths: "db:ann::1"} {
		b := newJobBench(t, format)
		a := jobRequest("ann", "sim", "db")
		a.Job.Resumes, a.Call = true, schema.Call{Name: "sim", Digest: 7}
		b.run(a, 0, schema.ExitSaved)
		b.run(a, 0, schema.ExitSaved)
		b.hold(schema.Acquire{Owner: a.Owner, Locks: a.Locks, Call: a.Call}, "release")
		b.wantOpen(want)
		b.run(a, 0, schema.Exited(0))
		b.wantOpen("")
	}
}

func TestWrongDateDoesNotSilenceASchedule(t *testing.T) {
	const right, aMinute = 20_000 * aDay, schema.Millis(60_000)
	for name, wrong := range map[string]schema.Millis{"years ago": right - 4000*aDay, "last month": right - 30*aDay, "next month": right + 30*aDay, "in years": right + 4000*aDay} {
		for _, dates := range []string{"wrr", "rwr", "rrw", "rwwr", "wrrrrrrrrrrr", "rrwrrrrrrrrrrr"} {
			for _, format := range []uint64{schema.FormatDates - 1, schema.FormatDates} {
				b := newJobBench(t, format)
				a := jobRequest("ann", "sync", "db")
				a.Once = aMinute
				for _, date := range dates {
					b.now, b.wall = b.now+aMinute, map[rune]schema.Millis{'r': right, 'w': wrong}[date]
					b.run(a, 0, schema.Exited(0))
				}
				b.wall = right
				b.do(schema.UseFormat{Format: schema.FormatDates})
				s := b.m.Schedules()[0]
				if s.IsOverdue(b.m.unix) || !s.IsOverdue(b.m.unix+anHour) {
					t.Errorf("%s, runs %s in format %d: %+v at %d", name, dates, format, s, b.m.unix)
				}
			}
		}
	}
}

func TestServersThatAreOffAtNightKeepAMonthlyPeriod(t *testing.T) {
	b := newJobBench(t, schema.FormatDates)
	a := jobRequest("ann", "report", "db")
	a.Once = aDay
	for range 3 {
		b.now, b.wall = b.now+8*aDay, b.wall+22*aDay
		b.run(a, 0, schema.Exited(0))
	}
	s := b.m.Schedules()[0]
	if s.IsOverdue(b.m.unix + 30*aDay) {
		t.Errorf("overdue within its period: %+v", s)
	}
}

func TestAHoldNeverForgetsThatItHadTies(t *testing.T) {
	plain := schema.Acquire{Owner: "ann", ID: schema.RequestID{1}, Locks: []string{"a"}, Block: true, Autounlock: true, Process: schema.Process{Host: "h", PID: 7}}
	tied := plain
	tied.HadTies = true
	other, release := schema.Acquire{Owner: "bob", Locks: plain.Locks}, schema.Release{Owner: "bob", Locks: plain.Locks}
	for name, c := range map[string]struct {
		format   uint64
		commands []schema.Command
		want     bool
	}{
		"no ties":              {schema.LatestFormat, []schema.Command{plain}, false},
		"the request":          {schema.LatestFormat, []schema.Command{tied, plain}, true},
		"a repeat":             {schema.LatestFormat, []schema.Command{plain, tied}, true},
		"a waiter":             {schema.LatestFormat, []schema.Command{other, tied, plain, release}, true},
		"a waiter's repeat":    {schema.LatestFormat, []schema.Command{other, plain, tied, release}, true},
		"a note":               {schema.LatestFormat, []schema.Command{plain, schema.NoteHadTies{Fences: []schema.Fence{1, 5}}, schema.NoteTies{Fences: []schema.Fence{1}, Tied: false}}, true},
		"the next holder":      {schema.LatestFormat, []schema.Command{tied, other, schema.Release{Fence: 1}, plain}, false},
		"the format before it": {schema.FormatHadTies - 1, []schema.Command{tied, schema.NoteHadTies{Fences: []schema.Fence{1}}}, false},
	} {
		m := New()
		apply(m, schema.UseFormat{Format: c.format})
		apply(m, c.commands...)
		for _, m := range []*Machine{m, restored(t, m)} {
			h := m.Hold(m.Counts().Fence)
			if h == nil || h.Owner != "ann" || h.HadTies() != c.want {
				t.Errorf("%s: got the hold %+v, want one of ann that had ties: %v", name, h, c.want)
			}
		}
	}
}

func TestOnlyASyncAfterAProvenEndFreesALock(t *testing.T) {
	const owner, grace = "pod_1_ann", 1000
	gone, good := schema.NoteGone{Ask: schema.Ask{Node: 1, Seq: 1}, Grace: grace}, schema.Synced{Fence: 1, GoneAt: grace, User: "ann", Boot: "b/8"}
	for name, c := range map[string]struct {
		before []schema.Command
		at     schema.Millis
		report schema.Synced
		want   schema.Code
	}{
		"another container of the host": {[]schema.Command{gone, schema.NoteGone{Ask: gone.Ask, Grace: 2 * grace}}, grace + 1, good, schema.Done},
		"no proof":                      {nil, grace + 1, schema.Synced{Fence: 1, GoneAt: 0, User: "ann", Boot: "b/8"}, schema.NotHeld},
		"during the grace":              {[]schema.Command{gone}, grace, good, schema.NotHeld},
		"the holder has renewed":        {[]schema.Command{gone, schema.Renew{Owner: owner, Fence: 1}}, grace + 1, good, schema.NotHeld},
		"the hold has moved":            {[]schema.Command{gone, schema.Move{Owner: owner, Fence: 1, Process: schema.Process{Host: "pod", PID: 2, Boot: "b/7"}}}, grace + 1, good, schema.NotHeld},
		"a sync from before its return": {[]schema.Command{gone, schema.Renew{Owner: owner, Fence: 1}, schema.NoteGone{Ask: gone.Ask, Grace: 2 * grace}}, 3 * grace, good, schema.NotHeld},
		"another user":                  {[]schema.Command{gone}, grace + 1, schema.Synced{Fence: 1, GoneAt: grace, User: "bob", Boot: "b/8"}, schema.Refused},
		"another kernel":                {[]schema.Command{gone}, grace + 1, schema.Synced{Fence: 1, GoneAt: grace, User: "ann", Boot: "c/7"}, schema.Refused},
		"an unknown kernel":             {[]schema.Command{gone}, grace + 1, schema.Synced{Fence: 1, GoneAt: grace, User: "ann", Boot: ""}, schema.Refused},
	} {
		m := writerTable(t, schema.FormatSynced, c.before...)
		m.now = c.at
		got := m.execute(schema.Ask{}, c.report)
		if got.Code != c.want || (m.Hold(1) == nil) != (c.want == schema.Done) {
			t.Errorf("%s: got %+v and the hold %+v, want %v", name, got, m.Hold(1), c.want)
		}
	}
}

func (t *twin) noteGone(c schema.NoteGone) schema.Result {
	for i, h := range t.holds {
		if h.Ask == c.Ask && c.Ask != (schema.Ask{}) && h.Autounlock && h.Resumed == nil && h.ReturnBy() == 0 && h.GoneAt() == 0 {
			t.holds[i].SetGoneAt(t.now + c.Grace)
		}
	}
	return schema.Result{}
}

// synced gets only the hold's own user and boot.
func (t *twin) synced(c schema.Synced) schema.Result {
	h := t.hold(c.Fence)
	switch {
	case h == nil || h.GoneAt() != c.GoneAt || t.now <= c.GoneAt:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	case c.Boot == "" || c.Boot != h.Process.Boot:
		return schema.Result{Code: schema.Refused}
	}
	r := schema.Result{Fence: h.Fence, Locks: h.Locks}
	t.holderGone(*h)
	t.settle()
	return r
}

package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// A job without a name gets the lock twice, with one request id. The first hold fails, and the second one ends well. If the
// first hold has told an exit status, its grant did arrive, and its failure is real.
func TestNewGrantClosesOnlyAGrantThatNeverArrived(t *testing.T) {
	for name, c := range map[string]struct {
		first         schema.Exit // with ExitUnknown, the hold is broken
		isOtherCaller bool
		want          uint64
	}{
		"never arrived":   {want: 0},
		"another request": {isOtherCaller: true, want: 1},
		"failed":          {first: schema.Exited(1), want: 1},
		"could not start": {first: schema.Unstarted(127), want: 1},
	} {
		for end, last := range map[string]schema.Exit{"success": schema.Exited(0), "clean end": schema.ExitUnknown} {
			t.Run(name+", "+end, func(t *testing.T) {
				b := newJobBench(t, schema.LatestFormat)
				open := func() (count uint64) {
					for _, j := range b.m.AllResults() {
						count += j.Failures
					}
					return count
				}
				a := callRequest("deploy", "", "db")
				a.ID, a.Job.Reports = schema.RequestID{1}, last != schema.ExitUnknown
				b.now += 1000
				began, fence := b.now, b.do(a).Fence
				b.now += 1000
				if c.first == schema.ExitUnknown {
					b.do(schema.Break{Locks: a.Locks, By: "root"})
				} else {
					b.do(schema.Release{Owner: a.Owner, Locks: a.Locks, Fence: fence, Exit: c.first})
				}
				if got := open(); got != 1 {
					t.Fatalf("after the first hold, %d failures are open, want 1", got)
				}

				a.Call.Age = uint32(b.now - began) // the call is older than the failure, and so is no repetition
				if c.isOtherCaller {
					a.ID = schema.RequestID{2}
				}
				b.run(a, 1000, last)
				if got := open(); got != c.want {
					t.Errorf("%d failures are open, want %d", got, c.want)
				}
			})
		}
	}
}

// A job without a name loses a grant, gives the next one back without a run, and asks again with another request id.
// The job must count as failed until the new request is in the table, and its success must leave no failure.
func TestAwayNoteReplacesAGrantThatNeverArrived(t *testing.T) {
	type story struct {
		format        uint64
		first, second schema.Acquire
		firstExit     schema.Exit // with ExitUnknown, the first hold is broken
		note          schema.Acquire
		noteAt        string // "early" is before the second grant, and "hold" is during it
		isNewCall     bool   // the second request begins after the failure
	}
	for name, c := range map[string]struct {
		change func(*story)
		want   uint64
	}{
		"never arrived":            {func(*story) {}, 0},
		"under another lock":       {func(s *story) { s.first.Locks = []string{"spare"} }, 0},
		"the released format":      {func(s *story) { s.format = schema.FormatAwayCalls - 1 }, 1},
		"the first run has failed": {func(s *story) { s.firstExit = schema.Exited(1) }, 1},
		"another request":          {func(s *story) { s.second.ID = schema.RequestID{9} }, 1},
		"a new call with that id":  {func(s *story) { s.isNewCall = true }, 1},
		"no note":                  {func(s *story) { s.noteAt = "" }, 1},
		"an earlier note":          {func(s *story) { s.noteAt = "early" }, 1},
		"another owner's note":     {func(s *story) { s.note.Owner = "h_2_ann" }, 1},
		"another job's note":       {func(s *story) { s.note.Call.Digest++ }, 1},
		"a note with the same id":  {func(s *story) { s.note.ID = s.second.ID }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			request := func(id byte) schema.Acquire {
				a := callRequest("deploy", "", "db", "spare")
				a.ID = schema.RequestID{id}
				return a
			}
			s := story{format: schema.LatestFormat, first: request(1), second: request(1), note: request(2), noteAt: "hold"}
			c.change(&s)
			b := newJobBench(t, s.format)
			open := func() (count uint64) {
				for _, j := range b.m.AllResults() {
					count += j.Failures
				}
				return count
			}
			noteAway := func(at string) {
				b.now += 1000
				if s.noteAt == at {
					note := s.note.GiveUp(schema.Ask{}, 0)
					note.Lost = true
					b.do(note)
				}
			}
			b.now += 1000
			began, grant := b.now, b.do(s.first)
			b.now += 1000
			if s.firstExit == schema.ExitUnknown {
				b.do(schema.Break{Locks: grant.Locks, By: "root"})
			} else {
				b.do(schema.Release{Owner: s.first.Owner, Locks: grant.Locks, Fence: grant.Fence, Exit: s.firstExit})
			}

			noteAway("early")
			if !s.isNewCall {
				s.second.Call.Age = uint32(b.now - began)
			}
			grant = b.do(s.second)
			noteAway("hold")
			b.do(schema.Release{Owner: s.second.Owner, Locks: grant.Locks, Fence: grant.Fence, Exit: schema.ExitNotRun})
			if open() == 0 {
				t.Error("no failure is open while the call is away")
			}

			third := request(3)
			third.Call.Age = uint32(b.now - began)
			grant = b.do(third)
			b.do(schema.Release{Owner: s.note.Owner, Locks: s.note.Locks, ID: s.note.ID, Exit: schema.ExitNotRun})
			b.do(schema.Release{Owner: third.Owner, Locks: grant.Locks, Fence: grant.Fence, Exit: schema.Exited(0)})
			if got := open(); got != c.want {
				t.Errorf("%d failures are open, want %d", got, c.want)
			}
		})
	}
}

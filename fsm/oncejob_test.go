package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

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

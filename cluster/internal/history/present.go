package history

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/rules/warning"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// present is what the table knows of the jobs of one lock.
type present struct {
	holds      []*fsm.Hold // only runs
	inDoubt    []*fsm.Hold // those of holds whose hosts are overdue
	stuck      []stuckHold
	waiters    int
	hasCommand bool
	sequels    map[fsm.JobID]sequel
	results    []*fsm.JobResult
	schedule   fsm.Schedule
	runs       []*fsm.Run // of a schedule, whose period may be longer than the history
}

// stuckHold is a hold of view.Stuck.
type stuckHold struct {
	*fsm.Hold
	why string
}

// presentJobs is the table's part of the answer to a query.
type presentJobs struct {
	byLock    map[string]*present
	now       int64
	judges    bool       // the table has the results of jobs: see fsm.FormatResults
	mutes     []fsm.Mute // those that have not run out
	forgotten []api.Forgotten
	// suspects has the locks whose jobs may need attention. If it is not nil, the other locks are left out.
	suspects map[string]bool
}

func (t *presentJobs) of(lock string) *present {
	p := t.byLock[lock]
	if p == nil {
		p = new(present)
		t.byLock[lock] = p
	}
	return p
}

// readTable reads the holds and waiters from a snapshot, so that their number delays no grant.
// A query for one lock reads only that lock. For onlySuspects, see findSuspects.
func (r Reader) readTable(q *JobQuery, onlySuspects bool) *presentJobs {
	t := &presentJobs{byLock: make(map[string]*present), now: time.Now().UnixMilli()}
	var table *fsm.Claims
	var holds []*fsm.Hold
	var waits []*fsm.Wait
	var results []*fsm.JobResult
	var forgotten []fsm.Forgotten
	var hosts fsm.Hosts
	var stuck []stuckHold
	var tableTime fsm.Millis
	r.Table(func(m *fsm.Machine) {
		forgotten, hosts, tableTime = m.Forgotten(), m.Hosts(), m.NowAt(fsm.Millis(t.now))
		schedules := m.SchedulesAt(fsm.Millis(t.now))
		for _, h := range view.Stuck(m, tableTime) {
			stuck = append(stuck, stuckHold{m.Hold(fsm.Fence(h.Fence)), explain.Doubt(h)})
		}
		switch {
		case q.Prefix && onlySuspects:
			t.suspects = findSuspects(m, schedules, tableTime)
			holds, waits, results = readLocks(m, t.suspects)
		case q.Prefix && !q.Failed:
			table = m.SnapshotOfClaims()
			for _, lock := range q.endPage(m) {
				results = append(results, m.Results(lock)...)
			}
		case q.Prefix:
			table, results = m.SnapshotOfClaims(), m.AllResults()
		default:
			holds, waits, results = m.Holders(string(q.Lock)), slices.Collect(m.Queue(string(q.Lock))), m.Results(string(q.Lock))
		}
		for _, s := range schedules {
			if q.wantsName(s.Lock) {
				t.byLock[s.Lock] = &present{schedule: s, runs: m.Runs(s.Lock)}
			}
		}
		t.judges, t.mutes = m.Format() >= fsm.FormatResults, slices.Clone(m.Mutes())
	})
	if table != nil {
		holds, waits = table.Holds(), table.Waits()
	}
	t.mutes = slices.DeleteFunc(t.mutes, func(v fsm.Mute) bool { return int64(v.Until) <= t.now })
	for _, j := range results {
		if q.wantsName(j.Lock) && q.wantsJob(j.User, j.Name) {
			p := t.of(j.Lock)
			p.results = append(p.results, j)
		}
	}
	for _, h := range holds {
		if h.IsRun() && q.wantsJob(h.UserName(), h.Call.Name) {
			t.addHold(q, h, isOverdue(h, hosts, tableTime))
		}
	}
	for _, w := range waits {
		if q.wantsJob(w.Request.UserName(), w.Request.Call.Name) {
			t.addWaiter(q, &w.Request)
		}
	}
	for _, h := range stuck {
		t.addStuck(q, h)
	}
	for _, f := range forgotten {
		overlaps := strings.HasPrefix(string(q.Lock), f.Prefix) || q.Prefix && strings.HasPrefix(f.Prefix, string(q.Lock))
		if q.Named || len(q.Job) > 0 {
			f.Failures -= min(f.Failures, f.Unnamed)
		}
		if overlaps && f.Failures > 0 && (f.User == "" || q.wantsUser(f.User)) {
			t.forgotten = append(t.forgotten, api.Forgotten{User: transport.ToUTF8(f.User), Prefix: transport.ToUTF8(f.Prefix), Failures: int(f.Failures)})
		}
	}
	return t
}

// addStuck notes a stuck hold for its own job, and for the jobs that wait behind it.
func (t *presentJobs) addStuck(q *JobQuery, h stuckHold) {
	for _, name := range h.Locks {
		if q.wantsName(name) && (q.wantsJob(h.UserName(), h.Call.Name) || t.of(name).waiters > 0) {
			p := t.of(name)
			p.stuck = append(p.stuck, h)
		}
	}
}

func (t *presentJobs) wants(q *JobQuery, lock string) bool {
	return q.wantsName(lock) && (t.suspects == nil || t.suspects[lock])
}

// isOverdue reports whether the host of a run has been silent for longer than the run may wait for it.
func isOverdue(h *fsm.Hold, hosts fsm.Hosts, now fsm.Millis) bool {
	host := hosts.Doubt(h)
	return h.Overdue(now) || host != nil && host.State == fsm.HostSilent && h.SilenceLeft(now) == 0
}

func (t *presentJobs) addHold(q *JobQuery, h *fsm.Hold, overdue bool) {
	for _, name := range h.Locks {
		if !t.wants(q, name) {
			continue
		}
		p, d := t.of(name), h.Details()
		p.holds, p.hasCommand = append(p.holds, h), true
		if overdue {
			p.inDoubt = append(p.inDoubt, h)
		}
		switch {
		case d.Continues:
			p.noteSequel(h.Jobs(), h.Call.Name, h.Process.Host)
		case d.Job.Resumes && !overdue:
			p.noteSequel(h.Jobs(), h.Call.Name, "")
		}
	}
}

func (t *presentJobs) addWaiter(q *JobQuery, a *fsm.Acquire) {
	for _, name := range a.Locks {
		if !t.wants(q, name) {
			continue
		}
		p := t.of(name)
		p.waiters, p.hasCommand = p.waiters+1, p.hasCommand || a.Command != ""
		if a.Job.Resumes {
			p.noteSequel(a.Jobs(), a.Call.Name, "")
		}
	}
}

// addTrouble sets the fields of a job that call for a person.
func (t *presentJobs) addTrouble(d *api.Job, lock string, q *JobQuery) {
	p := t.of(lock)
	heard := func(user, job string) bool {
		until := t.mutedUntil(lock, user, job)
		d.SilencedUntil = max(d.SilencedUntil, until)
		return until == 0
	}
	slices.SortFunc(p.results, func(a, b *fsm.JobResult) int {
		if a.Last.Ended != b.Last.Ended {
			return cmp.Compare(b.Last.Ended, a.Last.Ended)
		}
		return a.Compare(b.JobID)
	})
	var named, others []*fsm.JobResult
	for _, j := range p.results {
		isOpen := heard(j.User, j.Name) && j.Failure != nil && !p.goesOn(j)
		switch {
		case isOpen && j.Name != "":
			named = append(named, j)
		case isOpen:
			others = append(others, j)
		}
	}
	for _, j := range append(named, others...) { // so the experiments of a pool push no named job out of the list
		d.OpenFailures++
		if len(d.Open) < maxRecent {
			d.Open = append(d.Open, api.OpenFailure{Runs: int(j.Failures), Since: int64(j.Since), Last: describeRun(j, j.Failure)})
		}
	}
	for _, h := range p.holds {
		if heard(h.UserName(), h.Call.Name) && h.WarningKind() != warning.Caveat {
			d.Warning = cmp.Or(d.Warning, transport.ToUTF8(h.Warning()))
		}
	}
	for _, h := range p.inDoubt {
		if heard(h.UserName(), h.Call.Name) {
			d.OverdueHost = transport.ToUTF8(cmp.Or(h.Process.Host, "its host"))
		}
	}
	for _, h := range p.stuck {
		if heard(h.UserName(), h.Call.Name) {
			d.Stuck = cmp.Or(d.Stuck, h.why)
		}
	}
	s, scheduled := p.schedule, ""
	if i := slices.IndexFunc(p.results, (*fsm.JobResult).Scheduled); i >= 0 {
		scheduled = p.results[i].Name
	}
	if s.Runs > 1 && q.wantsJob(s.User, cmp.Or(scheduled, lock)) {
		d.Period, d.Overdue = int64(s.Period), heard(s.User, scheduled) && s.IsOverdue(fsm.Millis(t.now))
	}
}

// mutedUntil returns 0 unless a job is silenced. Its name may be empty.
func (t *presentJobs) mutedUntil(lock, user, job string) (until int64) {
	for _, v := range t.mutes {
		if v.Has(lock, user) && v.HasName(job) {
			until = max(until, int64(v.Until))
		}
	}
	return until
}

// credible returns a Unix time, or 0 if it is in the future.
func (t *presentJobs) credible(unix int64) int64 {
	if unix > t.now+int64(fsm.ClockSlack) {
		return 0
	}
	return unix
}

// runningJob returns the id, without its lock, under which the successes of a running job are known.
func runningJob(h *fsm.Hold, expected map[fsm.JobID]bool) fsm.JobID {
	byProgram := fsm.JobID{User: h.UserName(), Program: h.Command, Name: h.Call.Name}
	byName := fsm.JobID{User: h.UserName(), Name: h.Call.Name}
	isNewProgram := h.Details().ImpliedName && !expected[byName]
	if h.Call.Name == "" || expected[byProgram] || isNewProgram {
		return byProgram
	}
	return byName
}

// addSuccesses sets Job.Laggard and Job.Retired, and corrects Job.LastSuccess by the table, which forgets less than the index.
func (t *presentJobs) addSuccesses(d *api.Job, lock string) {
	p := t.of(lock)
	succeeded := make(map[fsm.JobID]int64) // of the expected programs, whatever their digests
	expected := make(map[fsm.JobID]bool)
	d.Retired = len(p.results) > 0 && len(p.holds)+p.waiters == 0
	for _, j := range p.results {
		id := fsm.JobID{User: j.User, Program: j.Program, Name: j.Name}
		d.Retired = d.Retired && j.Retired
		expected[id] = expected[id] || j.Expected && !j.Retired
		if j.Success == nil {
			continue
		}
		succeeded[id] = int64(j.Success.Ended)
		if d.LastSuccess == nil || t.credible(d.LastSuccess.Ended) < t.credible(succeeded[id]) {
			d.LastSuccess = new(describeRun(j, j.Success))
		}
	}
	for _, h := range p.holds {
		job := h.Details().Job
		if job.Reports && !job.Attended && slices.ContainsFunc(h.Jobs(), func(id fsm.JobID) bool { return id.Lock == lock }) {
			expected[runningJob(h, expected)] = true
		}
	}
	var laggard *fsm.JobID
	for id, isExpected := range expected {
		if isExpected && (laggard == nil || cmp.Or(cmp.Compare(t.credible(succeeded[id]), t.credible(succeeded[*laggard])), id.Compare(*laggard)) < 0) {
			laggard = &id
		}
	}
	if laggard != nil {
		d.Laggard = &api.Laggard{User: transport.ToUTF8(laggard.User), Command: transport.ToUTF8(laggard.Program), Succeeded: succeeded[*laggard]}
		d.Laggard.Job = transport.ToUTF8(laggard.Name)
	}
}

// describeRun describes a run from the table as those from the index are described.
func describeRun(j *fsm.JobResult, run *fsm.JobRun) api.Record {
	ended := int64(run.Ended)
	r := Record{
		Fence: run.Fence, Began: ended - int64(run.Took), Ended: ended, Exit: run.Exit, Cause: run.Cause, Job: run.Job,
		User: j.User, Host: run.Host, Command: cmp.Or(j.Program, run.Program), By: run.By, JobName: j.Name, Reason: run.Reason,
	}
	if run.Fence == 0 {
		r.Kind, r.GaveUp, r.Began = Wait, true, ended-int64(run.Waited)
	}
	return r.summary()
}

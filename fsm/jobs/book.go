package jobs

import (
	"cmp"
	"iter"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

// This file keeps the results. It adds the run of each ended hold, and forgets results when their memory is full.
//
// A job with a name has failed if its holder dies before the release. Death means that a signal or a reboot ends the
// holder's process, or that the process exits with a status other than 0. There are three exceptions:
//
//   - A death counts as an unknown result if the cluster does not learn how the process has ended. To learn that, the
//     cluster usually needs a node on the holder's host, and Linux 6.15 or later.
//   - A normal exit of Python's interpreter is not a death, even by sys.exit(1).
//   - With --stdio, an exit status that --success-status lists is not a death.

// anyProgram is the Digest, beside an empty Program, of a failure from before FormatResults, whose job is not known.
const anyProgram = 1

func runOfEarlier(r schema.EarlierRun) Run {
	return Run{
		Fence: r.Fence, Owner: r.Owner, Host: r.Host, By: r.By, Ended: r.Ended, Waited: r.Waited, Took: r.Took,
		Cause: r.Cause, Exit: r.Exit, Job: r.Job, Pooled: r.Pooled,
	}
}

// HandoverTime returns the Unix time at which FormatResults began, for as long as the table may lack open failures
// of the runs that had ended by then. Otherwise it returns 0.
func (rs *Book) HandoverTime() schema.Millis { return rs.handover }

// Begin opens a failure for each of the locks' last runs that has failed. It is called when FormatResults begins.
func (k *Txn) Begin(last []schema.EarlierFailure, awaitsHandover bool) {
	if awaitsHandover {
		k.results.handover = k.Unix
	}
	for _, v := range last {
		if new(runOfEarlier(v.Run)).Opens() {
			k.results.openEarlier(v)
		}
	}
	k.trim()
}

// Reopen takes over failures from the history, until the last of them has come.
func (k *Txn) Reopen(c schema.Reopen) schema.Result {
	if k.results.handover == 0 {
		return schema.Result{}
	}
	for _, v := range c.Failures {
		k.results.openEarlier(v)
	}
	k.trim()
	if c.Last {
		k.results.handover = 0
	}
	return schema.Result{}
}

func (rs *Book) openEarlier(v schema.EarlierFailure) {
	id := schema.JobID{Lock: v.Lock, User: v.User, Digest: anyProgram}
	if rs.get(id).Failure == nil {
		run := runOfEarlier(v.Run)
		rs.put(Result{JobID: id, Last: &run, Failure: &run, Failures: 1, Since: v.Run.Ended})
	}
}

// NoteGiveUp opens a failure for a wait without a Call that has given up.
func (k *Txn) NoteGiveUp(c *schema.GiveUp) {
	run := &Run{Owner: c.Owner, Host: c.Host, Ended: k.Unix, Waited: c.Waited, Cause: schema.CauseUndelivered, Job: c.Job}
	for _, lock := range c.Locks {
		k.noteResult(schema.JobID{Lock: lock, User: c.User, Program: c.Program, Digest: c.Job.Digest}, run, c.Once)
	}
	k.trim()
}

// SelectsProven reports whether a selected job remembers a run of a proven user.
func (rs *Book) SelectsProven(s schema.Selection) bool {
	isProven := func(r *Run) bool { return r != nil && r.proven }
	return slices.ContainsFunc(rs.All(), func(j *Result) bool {
		return s.Has(j.Lock, j.User) && s.HasName(j.Name) && slices.ContainsFunc(j.runs(), isProven)
	})
}

// runs returns the runs that a result remembers. Some may be nil.
func (j *Result) runs() []*Run {
	list := []*Run{j.Last, j.Success, j.Failure, j.previous}
	for _, f := range j.entries().open {
		list = append(list, f.last)
	}
	return list
}

// provenFields is fields from FormatProven on.
func (j *Result) provenFields(f *wire.Fields) {
	j.ledgerFields(f)
	for _, r := range j.runs() {
		if r != nil {
			f.Flag(&r.proven)
		}
	}
}

const (
	// resultSize estimates the memory of a result beside its texts, in bytes. A change needs a new format.
	resultSize = 700
	callSize   = 300 // in addition, if its last run has stated a Call
	entrySize  = 300 // in addition, for each open failure in its ledger

	// maxForgotten limits the users whose forgotten failures are counted one by one.
	maxForgotten = 256
)

// Run is a run of a job, or a wait that has given up. It is never changed.
type Run struct {
	Fence           schema.Fence // 0 for a wait
	Owner, Host, By string
	Ended           schema.Millis // Unix time
	Waited, Took    schema.Millis
	Cause           schema.Cause
	Exit            schema.Exit
	Job             schema.Job
	Pooled          bool // it had only slots or shared locks

	// These fields are zero without a Call.
	Call    schema.Call   `json:",omitzero"`
	Program string        `json:",omitempty"`
	Reason  string        `json:",omitempty"` // why the call has ended without a run
	called  schema.Millis // the Unix time at which the call of a run began
	request uint64        // see RequestID.number

	// These fields are also zero below FormatSameJob.
	implied               bool          // see Acquire.ImpliedName
	steadyCall, steadyEnd schema.Millis // called and Ended, by Time.SteadyTime; a wait has steadyCall only from FormatLedger on

	strict bool // the rules of FormatDeaths have judged it
	spare  bool // it is the failed wait of a spare; false below FormatLedger
	proven bool // see Acquire.Proven
}

// Verdict is [schema.Job.Judge] for the run. A wait that has given up has failed.
func (r *Run) Verdict() schema.Verdict {
	if r.Fence == 0 {
		return schema.VerdictFailed
	}
	return r.Job.Judge(r.Cause, r.Exit)
}

// Saved is [schema.Job.Saved] for the run. Below FormatDeaths, only a run that has given way counted.
func (r *Run) Saved() bool {
	if r.strict {
		return r.Job.Saved(r.Cause, r.Exit)
	}
	return r.Job.SavedToGiveWay(r.Cause, r.Exit)
}

// Result is what the table remembers of a job. It is never changed, so snapshots share it. A result with a
// Digest, a Call or a Request exists only for its open failure: all else is in the result without these.
type Result struct {
	schema.JobID
	Last     *Run
	Success  *Run          // the last one, or nil
	Failure  *Run          // the last of the open failures, or nil
	Failures uint64        // how many are open
	Since    schema.Millis // the Unix time of the first of them

	Repeated bool // the job has run more than once
	Expected bool // it has had a verdict without a terminal, so a monitor may expect its successes
	Retired  bool // a Dismiss has said that it will not run again

	once   bool          // it has run with Once
	served schema.Millis // the Unix time of its last run that has not failed

	previous *Run    // the open failure before Failure, if that has a Call and no ledger; may be nil
	ledger   *ledger // nil if it is empty
}

// Scheduled reports whether the job has run with Once.
func (j *Result) Scheduled() bool { return j.once }

// note sets the fields that every run changes.
func (j *Result) note(run *Run, once bool) {
	verdict := run.Verdict()
	j.Repeated = j.Repeated || j.Last != nil && j.Last.Fence != run.Fence
	isWatched := run.Job.Attended || run.isHandled()
	j.Expected = j.Expected || !isWatched && verdict != schema.VerdictUnknown
	j.Last, j.Retired, j.once = run, false, j.once || once
	if verdict != schema.VerdictFailed {
		j.served = run.Ended
	}
}

func (j *Result) size() int64 {
	n := resultSize + len(j.Lock) + len(j.User) + len(j.Program) + len(j.Name)
	if j.Last.Call.Stated() {
		n += callSize
	}
	for _, r := range [...]*Run{j.Last, j.Success, j.Failure, j.previous} {
		if r != nil {
			n += r.textSize()
		}
	}
	for _, f := range j.entries().open {
		n += entrySize + f.last.textSize()
	}
	return int64(n + 8*len(j.entries().closed))
}

func (r *Run) textSize() int {
	return len(r.Owner) + len(r.Host) + len(r.By) + len(r.Call.Name) + len(r.Program) + len(r.Reason)
}

// findRun returns the run with a fence if it is the last one, or a failure by itself in the ledger. Otherwise it returns nil.
func (j *Result) findRun(fence schema.Fence) *Run {
	for _, f := range j.entries().open {
		if f.count == 1 && f.last.Fence == fence {
			return f.last
		}
	}
	isClosed := j.ledger != nil && !j.IsSummary()
	if j.Last.Fence == fence && !isClosed {
		return j.Last
	}
	return nil
}

// HasRun reports whether [Txn.JudgeLate] would find a run with this fence, and that run is known to be the request's.
func (j *Result) HasRun(fence schema.Fence, id schema.RequestID) bool {
	run := j.findRun(fence)
	return run != nil && run.request != 0 && run.request == numberOf(id)
}

// Forgotten counts the open failures of a user for which the table had no room. Their locks begin with Prefix.
// An empty User stands for any.
type Forgotten struct {
	User, Prefix string
	Failures     uint64
	Unnamed      uint64 `json:",omitempty"` // those of Failures whose jobs are known to have no name; 0 below format 11
}

// A Book has the results of all jobs. The zero value is empty.
type Book struct {
	byLock    map[string]map[schema.JobID]*Result
	linked    map[link]map[*Result]bool
	size      int64
	forgotten []Forgotten // never changed, like mutes
	mutes     []Mute
	handover  schema.Millis // see HandoverTime
}

// get returns a copy of a job's result, whose Last is nil if the job is new.
func (rs *Book) get(id schema.JobID) Result {
	j := rs.byLock[id.Lock][id]
	if j == nil {
		return Result{JobID: id}
	}
	return *j
}

// put adds a result before it removes the former one. Otherwise each run would delete its maps, and make them anew.
func (rs *Book) put(j Result) {
	if !j.IsSummary() && j.Failure == nil {
		rs.remove(j.JobID)
		return
	}
	if rs.byLock == nil {
		rs.byLock = make(map[string]map[schema.JobID]*Result)
	}
	if rs.byLock[j.Lock] == nil {
		rs.byLock[j.Lock] = make(map[schema.JobID]*Result, 1)
	}
	ofLock := rs.byLock[j.Lock]
	former := ofLock[j.JobID]
	ofLock[j.JobID] = &j
	rs.size += j.size()
	rs.link(&j)
	if former != nil {
		rs.size -= former.size()
		rs.unlink(former)
	}
}

func (rs *Book) remove(id schema.JobID) {
	ofLock := rs.byLock[id.Lock]
	j := ofLock[id]
	if j == nil {
		return
	}
	rs.size -= j.size()
	rs.unlink(j)
	delete(ofLock, id)
	if len(ofLock) == 0 {
		delete(rs.byLock, id.Lock)
	}
}

// Of returns the results of the jobs of a lock, in no order.
func (rs *Book) Of(lock string) (list []*Result) {
	for _, j := range rs.byLock[lock] {
		list = append(list, j)
	}
	return list
}

// Locks returns the names of the locks that have results, in no order.
func (rs *Book) Locks() []string {
	names := make([]string, 0, len(rs.byLock))
	for name := range rs.byLock {
		names = append(names, name)
	}
	return names
}

// All returns the results of all jobs, in no order.
func (rs *Book) All() []*Result {
	list := make([]*Result, 0, len(rs.byLock))
	for _, ofLock := range rs.byLock {
		for _, j := range ofLock {
			list = append(list, j)
		}
	}
	return list
}

// Forgotten lists the open failures for which there was no room. The caller must not change the list.
func (rs *Book) Forgotten() []Forgotten { return rs.forgotten }

// Judge remembers the result of a hold that has ended.
func (k *Txn) Judge(h *schema.Hold, cause schema.Cause, by string, exit schema.Exit) {
	if k.Format < schema.FormatResults {
		return
	}
	if exit == schema.ExitNotRun {
		k.noteUnusedGrant(h)
		return
	}
	_, known := exit.Status()
	ranCommand := h.IsRun() || known && !h.IsReserved()
	strict := k.Format >= schema.FormatDeaths
	isNamed := strict && h.Call.Name != "" && !h.IsReservation()
	if !ranCommand && !isNamed {
		return
	}
	d := h.Details()
	ids, pooled := schema.JobsOf(h.Locks, h.ShareOf, schema.JobID{User: h.UserName(), Program: h.Command, Digest: d.Job.Digest})
	run := &Run{
		Fence: h.Fence, Owner: h.Owner, Host: h.Process.Host, By: by, Ended: k.Unix, Waited: h.Waited, Took: h.Began.Until(k.Ago(0)),
		Cause: cause, Exit: exit, Job: d.Job, Pooled: pooled, strict: strict, proven: d.Proven(),
	}
	if h.Call.Stated() {
		k.judgeCall(h, ids, run, ranCommand)
		k.trim()
		return
	}
	continuation, isContinuation := continuationRemedy(run, d.Continues)
	for _, id := range ids {
		if isContinuation {
			k.closeFailures(id, continuation)
		}
		k.noteResult(id, run, h.Run != nil && h.Run.Once)
	}
	// A request for any of several locks is one job, whichever lock it gets.
	other := ids[0]
	for _, other.Lock = range d.Alternatives {
		if run.Verdict() == schema.VerdictSucceeded && k.results.get(other).Last != nil {
			k.noteResult(other, run, false)
		}
	}
	k.trim()
}

// JudgeLate is RecordLate for the results. It reports whether it has changed one.
func (k *Txn) JudgeLate(c schema.Release) (changed bool) {
	_, known := c.Exit.Status()
	if !known && k.Format < schema.FormatDeaths {
		return false
	}
	for _, name := range c.Locks {
		for _, j := range k.results.Of(name) {
			ended := j.findRun(c.Fence)
			if ended == nil || ended.Owner != c.Owner {
				continue
			}
			run, id := *ended, j.JobID
			run.Exit = k.LateExit(run.Cause, run.Exit, c.Exit, run.Call.Name != "" && !run.Job.Reports)
			if run.Exit == ended.Exit {
				continue
			}
			changed = true
			switch { // both of its results lead to the same one
			case run.Call.Stated():
				id = run.jobOf(name, j.User)
			case run.Pooled:
				id.Digest = run.Job.Digest
			}
			wasOpen := k.closeFailures(id, remedy{byLateStatus, &run})
			staysClosed := k.Format >= schema.FormatLateNews && !wasOpen && k.opens(ended) && k.results.inLedger(id, run.request)
			if k.endsCleanly(&run) {
				k.closeByCleanEnd(name, j.User, &run)
			}
			if run.Call.Stated() {
				k.noteCall(name, j.User, &run, false)
			} else {
				k.noteResult(id, &run, false)
			}
			if staysClosed {
				k.closeFailures(id, remedy{byLateStatus, &run})
			}
			break // a run has one job for each lock
		}
	}
	k.trim()
	return changed
}

// noteResult adds a run to a job's result. The caller must call trim.
func (k *Txn) noteResult(id schema.JobID, run *Run, once bool) {
	succeeded := run.Verdict() == schema.VerdictSucceeded
	program := id
	program.Digest = 0
	j := k.results.get(program)
	j.note(run, once)
	if succeeded {
		j.Success = run
	}
	k.results.put(j)
	k.addFailure(id, run)
	mayBeOtherWork := run.Pooled && id.Digest == 0
	if !succeeded || mayBeOtherWork {
		return
	}
	k.closeFailures(id, remedy{bySuccess, run})
	if !run.Pooled {
		k.closeFailures(program, remedy{bySuccess, run})
		k.closeFailures(schema.JobID{Lock: id.Lock, User: id.User, Digest: anyProgram}, remedy{bySuccess, run})
	}
	if once && !run.Pooled {
		k.shareSchedule(id, run)
	}
}

// trim frees an eighth of the room for results if it is full, so that it rarely has to sort. The users
// with the most results lose some, so nobody can push out the results of a user who has fewer. A user keeps open
// failures longest, above all those of named jobs, and then the jobs that have run more than once. From
// FormatNamedFirst on, a user loses all results without a job name before any with one.
//
// A job's results take about 1.1 KB, and 0.4 KB more for each of up to four open failures. An open failure without a
// job name counts as a further job.
func (k *Txn) trim() {
	rs, bound := k.results, share.ResultBytes(k.Memory)
	if k.Format >= schema.FormatCalls {
		bound = share.CallResultBytes(k.Memory)
	}
	if rs.size <= bound {
		return
	}
	worth := func(j *Result) int {
		switch {
		case j.Failure != nil && j.Name != "" && k.Format >= schema.FormatSameJob:
			return 3
		case j.Failure != nil:
			return 2
		case j.Repeated && !j.Retired:
			return 1
		}
		return 0
	}
	named := func(j *Result) int {
		if j.Name != "" && k.Format >= schema.FormatNamedFirst {
			return 1
		}
		return 0
	}
	all := k.results.All()
	slices.SortFunc(all, func(a, b *Result) int {
		order := cmp.Or(cmp.Compare(named(b), named(a)), cmp.Compare(worth(b), worth(a)), cmp.Compare(b.Last.Ended, a.Last.Ended))
		if order != 0 {
			return order
		}
		return a.Compare(b.JobID)
	})
	type ranked struct {
		place  int
		behind int64 // the size of its user's results that are worth more
	}
	ranks, sizes := make([]ranked, len(all)), make(map[string]int64)
	for i, j := range all {
		ranks[i] = ranked{i, sizes[j.User]}
		sizes[j.User] += j.size()
	}
	slices.SortFunc(ranks, func(a, b ranked) int { return cmp.Or(cmp.Compare(b.behind, a.behind), cmp.Compare(b.place, a.place)) })
	rs.forgotten = slices.Clone(rs.forgotten)
	for i := 0; rs.size > bound-bound/8; i++ {
		j := all[ranks[i].place]
		rs.remove(j.JobID)
		if j.Failure != nil {
			rs.countForgotten(j.JobID, j.Name == "" && k.Format >= schema.FormatSameJob)
		}
	}
}

// countForgotten changes rs.forgotten in place.
func (rs *Book) countForgotten(id schema.JobID, unnamed bool) {
	ofUser := func(f Forgotten) bool { return f.User == id.User }
	if len(rs.forgotten) >= maxForgotten && !slices.ContainsFunc(rs.forgotten, ofUser) {
		id.User = ""
	}
	i := slices.IndexFunc(rs.forgotten, ofUser)
	if i < 0 {
		i, rs.forgotten = len(rs.forgotten), append(rs.forgotten, Forgotten{User: id.User, Prefix: id.Lock})
	}
	f, common := &rs.forgotten[i], 0
	for common < min(len(f.Prefix), len(id.Lock)) && f.Prefix[common] == id.Lock[common] {
		common++
	}
	f.Prefix, f.Failures = f.Prefix[:common], f.Failures+1
	if unnamed {
		f.Unnamed++
	}
}

// Served returns the Unix time of the job's last run that has not failed.
func (j *Result) Served() schema.Millis { return j.served }

// Time has the times and the settings with which an entry is applied.
type Time struct {
	Now, Unix schema.Millis
	Clock     *schema.Clock
	Format    uint64
	Memory    int64 // see [schema.SetMemory]
}

// Table is what a transaction asks the lock table. The calls change no hold and no waiter.
type Table interface {
	// PossibleLocks returns the locks of a hold, and those that its request or its parents would have taken instead.
	PossibleLocks(h *schema.Hold) []string
	Holders(lock string) []*schema.Hold
	Queue(lock string) iter.Seq[*schema.Wait]
}

// A Txn changes the results. It is valid for one command.
type Txn struct {
	Time
	results *Book
	table   Table
}

// At returns a transaction for the command that the table is applying.
func (rs *Book) At(now Time, table Table) *Txn { return &Txn{now, rs, table} }

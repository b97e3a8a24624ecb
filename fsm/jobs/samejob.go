package jobs

import (
	"cmp"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file finds the jobs for which a run with a Call counts. The package comment has the rules.

// A link finds results by something else than their JobID.
type link struct {
	kind             linkKind
	lock, user, name string
	program          string // only beside an implied name
	number           uint64
}

type linkKind uint8

const (
	lostByRequest linkKind = iota // lost waiters
	lostByJob                     // lost waiters, by the name of their job, or else by their call
	failedByCall                  // named jobs, by the call of their open failure
	soundByCall                   // other named jobs, by the call of their last run
	byFormer                      // results without a Call, by Call.Former
)

func lostOf(job schema.JobID) link {
	l := link{kind: lostByJob, lock: job.Lock, user: job.User, name: job.Name, number: job.Call}
	if job.Name != "" {
		l.program = job.Program
	}
	return l
}

func (j *Result) links() (list []link) {
	if j.Request != 0 {
		list = append(list, link{kind: lostByRequest, number: j.Request}, lostOf(j.JobID))
	}
	l := link{lock: j.Lock, user: j.User}
	switch {
	case j.Name != "" && j.Failure != nil:
		l.kind, l.number = failedByCall, j.Failure.Call.Digest
	case j.Name != "":
		l.kind, l.number = soundByCall, j.Last.Call.Digest
	case j.Digest == 0 && !j.Last.Call.Stated() && strings.Contains(j.Program, " "):
		l.kind, l.number = byFormer, uint64(crc32.ChecksumIEEE([]byte(j.Program)))
	default:
		return list
	}
	return append(list, l)
}

func (rs *Book) link(j *Result) {
	for _, l := range j.links() {
		if rs.linked == nil {
			rs.linked = make(map[link]map[*Result]bool)
		}
		if rs.linked[l] == nil {
			rs.linked[l] = make(map[*Result]bool)
		}
		rs.linked[l][j] = true
	}
}

func (rs *Book) unlink(j *Result) {
	for _, l := range j.links() {
		delete(rs.linked[l], j)
		if len(rs.linked[l]) == 0 {
			delete(rs.linked, l)
		}
	}
}

// jobOf returns the id of the result that has the open failures of a run's job.
func (r *Run) jobOf(lock, user string) schema.JobID {
	switch {
	case r.Call.Name == "":
		return schema.JobID{Lock: lock, User: user, Program: r.Program, Call: r.Call.Digest}
	case r.implied:
		return schema.JobID{Lock: lock, User: user, Program: r.Program, Name: r.Call.Name}
	}
	return schema.JobID{Lock: lock, User: user, Name: r.Call.Name}
}

// namesake returns the other id under which the results may know a run of a named job: that of the given name for an
// implied name, and the reverse. A repetition by hand gives the name, and so did all runs below FormatSameJob.
func (r *Run) namesake(job schema.JobID) (other schema.JobID, exists bool) {
	other = schema.JobID{Lock: job.Lock, User: job.User, Name: job.Name}
	if job.Program == "" {
		other.Program = r.Program
	}
	return other, job.Name != "" && other != job
}

func (r *Run) hasProgramOf(other *Run) bool { return r.Program == other.Program }

// repeats reports whether the run is the same call as an earlier one, and began after it.
func (r *Run) repeats(earlier *Run) bool {
	called, ended := r.steadyCall, earlier.steadyEnd
	if ended == 0 {
		called, ended = r.called, earlier.Ended
	}
	return r.Call.Digest == earlier.Call.Digest && called >= ended
}

// redoes reports whether the run has done the work of a failure of its user and lock. name is that of the failure's
// job, and given is false if that name was implied. Without a name, a common program is not enough, because it may
// have had other arguments.
//
// A success with an implied name closes only failures of the same program, even if the failed job had its name from --job.
// So "lockersh --lock db --once 1h -- ./vacuum" does not close a failure of "lockersh --lock db --job db -- ./backup".
func (r *Run) redoes(failure *Run, name string, given bool) bool {
	if r.Call.Name == "" {
		return r.repeats(failure)
	}
	bothGiven := given && !r.implied
	return r.Call.Name == name && (bothGiven || r.hasProgramOf(failure))
}

// Repairs reports whether the success of a hold makes up for a failed run with Once in the history of a lock. The rule is
// that which closes the run's failure. But a history lacks the times of calls, so only the fences give the order.
func Repairs(success *schema.Hold, lock string, failed *schema.Run) bool {
	if !success.Call.Stated() || !failed.Described || failed.UserName() != success.UserName() {
		return false
	}
	run := &Run{Fence: success.Fence, Call: success.Call, Program: success.Command, implied: success.Details().ImpliedName}
	failure := &Run{Fence: failed.Fence, Call: schema.Call{Digest: failed.Digest}, Program: failed.Program}
	name := cmp.Or(failed.JobName, lock) // Once implies the name of the lock
	return run.redoes(failure, name, failed.JobName != "") && remedy{bySuccess, run}.closes(failureOf(failure))
}

// judgeCall is judge for a hold with a Call. The run counts for the locks of ids. A hold without a command
// counts only if it opens or closes a failure, or else monitors would expect successes that it never reports.
func (k *Txn) judgeCall(h *schema.Hold, ids []schema.JobID, run *Run, ranCommand bool) {
	rs, d, user := k.results, h.Details(), h.UserName()
	k.addCall(run, h)
	continuation, isContinuation := continuationRemedy(run, d.Continues)
	for _, id := range ids {
		if isContinuation {
			for _, job := range rs.continuedJobs(id.Lock, user, run) {
				k.closeFailures(job, continuation)
			}
		}
		closed := false
		if k.endsCleanly(run) {
			closed = k.closeByCleanEnd(id.Lock, user, run)
		}
		if ranCommand || closed || k.opens(run) {
			k.noteCall(id.Lock, user, run, h.Run != nil && h.Run.Once)
		}
	}
	succeeded := run.Verdict() == schema.VerdictSucceeded
	if !succeeded && !k.endsCleanly(run) {
		return
	}
	// The same request may have failed under any lock that it asks for.
	for _, lock := range k.table.PossibleLocks(h) {
		switch {
		case slices.ContainsFunc(ids, func(id schema.JobID) bool { return id.Lock == lock }):
		case succeeded:
			k.closeBySuccess(lock, user, run)
		default:
			k.closeByCleanEnd(lock, user, run)
		}
	}
}

// addCall gives a run the facts of its hold's Call.
func (k *Txn) addCall(run *Run, h *schema.Hold) {
	run.Call, run.Program, run.called, run.request = h.Call, h.Command, callBegan(&h.Call, h.Began.Unix), numberOf(h.ID)
	run.implied, run.steadyCall, run.steadyEnd = h.Details().ImpliedName, callBegan(&h.Call, k.SteadyTime(h.Began.Table)), k.SteadyTime(k.Now)
}

// continuedJobs returns the jobs whose interrupted runs a run may take over.
func (rs *Book) continuedJobs(lock, user string, run *Run) []schema.JobID {
	job := run.jobOf(lock, user)
	ids := append(rs.formerJobs(lock, user, run), job)
	other, exists := run.namesake(job)
	failure := rs.get(other).Failure
	if exists && failure != nil && run.hasProgramOf(failure) {
		ids = append(ids, other)
	}
	return ids
}

// noteCall adds a run to the results of a lock. The caller must call trim.
func (k *Txn) noteCall(lock, user string, run *Run, once bool) {
	rs := k.results
	job, succeeded := run.jobOf(lock, user), run.Verdict() == schema.VerdictSucceeded
	summary := job.Summary()
	expected := false
	if succeeded {
		named := k.closeBySuccess(lock, user, run)
		if named.Name != "" {
			summary = named
		}
		replaced := rs.dropNamesake(summary, run)
		expected = rs.dropPredecessors(summary, run) || replaced.Expected
		wasExpected := rs.dropWrapper(summary, run)
		expected, once = expected || wasExpected, once || replaced.once
	}
	j := rs.get(summary)
	if k.isLatest(run, j.Last) {
		j.note(run, once)
	} else if succeeded {
		j.served = max(j.served, run.Ended)
	}
	if succeeded && k.isLatest(run, j.Success) {
		j.Success, j.Expected = run, j.Expected || expected
	}
	rs.put(j)
	k.addFailure(job, run)
}

// closeBySuccess closes the failures under a lock that a success mends. It returns the success's job if that has a name, or
// else the zero value.
func (k *Txn) closeBySuccess(lock, user string, success *Run) (named schema.JobID) {
	rs, r := k.results, remedy{bySuccess, success}
	k.closeRefusals(lock, user, success)
	if former := success.asWrapper(); former != nil {
		k.closeBySuccess(lock, user, former)
	}
	named = success.jobOf(lock, user)
	if named.Name == "" {
		named = rs.repeatedJob(lock, user, success)
	}
	if named.Name != "" {
		k.closeNamed(named, r)
	}
	unnamed := schema.JobID{Lock: lock, User: user, Program: success.Program, Call: success.Call.Digest}
	k.closeUnnamed(unnamed, r)
	for _, job := range rs.formerJobs(lock, user, success) {
		k.closeJob(job, r, anyFailure)
	}
	if !success.Pooled {
		k.closeFailures(schema.JobID{Lock: lock, User: user, Digest: anyProgram}, r)
	}
	return named
}

func anyFailure(*Run) bool { return true }

// closeByCleanEnd applies a clean end to its job under a lock, and reports whether it has closed a failure.
func (k *Txn) closeByCleanEnd(lock, user string, run *Run) bool {
	job, r := run.jobOf(lock, user), remedy{byCleanEnd, run}
	if job.Name == "" {
		return k.closeUnnamed(job, r)
	}
	return k.closeNamed(job, r)
}

// closeNamed applies a success or a clean end to a named job, under both of its ids. If the run has no name,
// job is the result of repeatedJob.
func (k *Txn) closeNamed(job schema.JobID, r remedy) (closed bool) {
	closeUnder := func(id schema.JobID) bool {
		isRepeated := id == job && r.run.Call.Name == "" && !r.run.implied // repeatedJob has compared the calls
		return k.closeJob(id, r, func(failure *Run) bool { return isRepeated || r.run.redoes(failure, id.Name, id.Program == "") })
	}
	closed = closeUnder(job)
	if other, exists := r.run.namesake(job); exists {
		closed = closeUnder(other) || closed
	}
	return closed
}

// closeUnnamed applies a success or a clean end to a job without a name. The run mends the calls that it repeats, and
// the earlier grants of its own request.
func (k *Txn) closeUnnamed(job schema.JobID, r remedy) (closed bool) {
	if k.hasLedger(r.run) && r.run.request != 0 {
		closed = k.closeFailures(job, remedy{byNewGrant, r.run})
	}
	if r.kind == byCleanEnd && k.Format >= formatOnlySuccess {
		return closed
	}
	return k.closeJob(job, r, r.run.repeats) || closed
}

// formatOnlySuccess is the first format in which a run without a status closes no failure of another call. Even its
// release proves nothing, because a trap or lockersh --stdio also releases the lock of a killed script.
const formatOnlySuccess = 16

// closeJob applies a remedy to a job if its last failure was the same work. Each of its lost waiters counts by itself.
func (k *Txn) closeJob(job schema.JobID, r remedy, isSameWork func(failure *Run) bool) (closed bool) {
	ids := []schema.JobID{job}
	for lost := range k.results.linked[lostOf(job)] {
		ids = append(ids, lost.JobID)
	}
	slices.SortFunc(ids, schema.JobID.Compare) // a ledger keeps the order of the closed failures
	for _, id := range ids {
		failure := k.results.get(id).Failure
		if failure != nil && isSameWork(failure) {
			closed = k.closeFailures(id, r) || closed
		}
	}
	return closed
}

// repeatedJob returns the named job that a run without a name repeats, or the zero value. Jobs that have failed come first.
// If several names have the same call, as in a sweep, the run stands for none of them.
func (rs *Book) repeatedJob(lock, user string, run *Run) (job schema.JobID) {
	for _, kind := range [...]linkKind{failedByCall, soundByCall} {
		for j := range rs.linked[link{kind: kind, lock: lock, user: user, number: run.Call.Digest}] {
			ambiguous := job.Name != "" && job.Name != j.Name
			if ambiguous || j.Failure != nil && !run.repeats(j.Failure) {
				return schema.JobID{}
			}
			job = schema.JobID{Lock: lock, User: user, Name: j.Name, Program: max(job.Program, j.Program)} // max, because the map has no order
		}
		if job.Name != "" {
			break
		}
	}
	return job
}

// dropNamesake removes and returns the result that the same program has left under the other id of a job, or else
// returns the zero value. So a monitor expects the job's successes only once.
func (rs *Book) dropNamesake(job schema.JobID, success *Run) Result {
	other, exists := success.namesake(job)
	j := rs.get(other)
	if !exists || j.Last == nil || j.Failure != nil || !success.hasProgramOf(j.Last) {
		return Result{}
	}
	rs.remove(other)
	return j
}

// asWrapper returns the run as a client of FormatCalls has stated it, if that client took a wrapper for the program.
// Otherwise, and below FormatSameJob, it returns nil.
func (r *Run) asWrapper() *Run {
	if r.steadyEnd == 0 || r.Call.Former == 0 {
		return nil
	}
	for _, wrapper := range [...]string{"export", "ionice", "nice", "timeout", "bash", "perl", "python", "python3", "sh"} {
		if r.Call.Former == crc32.ChecksumIEEE([]byte(wrapper)) {
			former := *r
			former.Program, former.Call.Former = wrapper, 0
			return &former
		}
	}
	return nil
}

// dropWrapper ends the expectation of successes under the name of a job's wrapper, and reports whether there was one.
func (rs *Book) dropWrapper(job schema.JobID, success *Run) (expected bool) {
	former := success.asWrapper()
	if former == nil {
		return false
	}
	expected = rs.dropPredecessors(job, former)
	for _, program := range [...]string{former.Program, ""} {
		id := schema.JobID{Lock: job.Lock, User: job.User, Name: job.Name, Program: program}
		j := rs.get(id)
		if id == job || !j.Expected {
			continue
		}
		ranAsWrapper := program != "" || former.hasProgramOf(j.Last)
		if ranAsWrapper {
			expected, j.Expected = true, false
			rs.put(j)
		}
	}
	return expected
}

// formerPrograms returns the programs under which the results may know the work of a run, in no order.
func (rs *Book) formerPrograms(lock, user string, run *Run) []schema.JobID {
	ids := []schema.JobID{{Lock: lock, User: user, Program: run.Program}}
	for j := range rs.linked[link{kind: byFormer, lock: lock, user: user, number: uint64(run.Call.Former)}] {
		if j.Program != run.Program {
			ids = append(ids, j.JobID)
		}
	}
	return ids
}

// formerJobs returns the jobs for which a run would count if it stated no Call.
func (rs *Book) formerJobs(lock, user string, run *Run) []schema.JobID {
	if run.Pooled && run.Job.Digest == 0 {
		return nil
	}
	ids := rs.formerPrograms(lock, user, run)
	for i := 0; i < len(ids) && run.Pooled; i++ {
		ids[i].Digest = run.Job.Digest
	}
	return ids
}

// dropPredecessors ends the expectation of successes under the program that a job had before it got its name, or
// before its client stated a Call. It reports whether there was such an expectation.
func (rs *Book) dropPredecessors(job schema.JobID, success *Run) (expected bool) {
	for _, id := range rs.formerPrograms(job.Lock, job.User, success) {
		j := rs.get(id)
		if id == job || !j.Expected {
			continue
		}
		mayBeSameCall := !j.Last.Call.Stated() || j.Last.Call.Digest == success.Call.Digest
		if mayBeSameCall {
			expected, j.Expected = true, false
			rs.put(j)
		}
	}
	return expected
}

// shareSchedule lets a success with Once and without a Call count for the job that has the name of its lock. So hosts
// with both kinds of clients can take turns.
func (k *Txn) shareSchedule(id schema.JobID, success *Run) {
	rs, r := k.results, remedy{bySuccess, success}
	jobs, former := []schema.JobID{{Lock: id.Lock, User: id.User, Name: id.Lock}}, crc32.ChecksumIEEE([]byte(id.Program))
	for job, j := range rs.byLock[id.Lock] {
		isImplied := job.Name == id.Lock && job.Program != ""
		sameProgram := job.Program == id.Program || id.Program != "" && j.Last.Call.Former == former
		if isImplied && sameProgram && job.User == id.User {
			job.Request = 0
			jobs = append(jobs, job)
		}
	}
	for _, job := range jobs {
		k.closeJob(job, r, anyFailure)
		j := rs.get(job)
		if j.Last != nil {
			j.Success = success
			rs.put(j)
		}
	}
}

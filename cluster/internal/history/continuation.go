package history

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// continuationTime is how long one answer may wait for the continuations of its runs.
const continuationTime = 2 * time.Second

// MayMove reports whether a later run can continue the run.
func (r *Record) MayMove() bool {
	return r.Kind == Hold && r.Job.MayContinue(r.Cause, r.Exit) && r.IsRun()
}

// jobLock returns the lock that names the run's job: the first one without slots, or else the first one.
func (r *Record) jobLock() string {
	for _, name := range r.Locks {
		if len(r.SlotsOf(name)) == 0 {
			return name
		}
	}
	return r.Locks[0]
}

// continuation says whether the job of an interrupted run goes on. It does not change the verdict on that run.
type continuation struct {
	moved bool
	to    string // the host; empty while the job waits
}

// continuationOf returns the continuation of a run. The list later has the runs that ended after it, the latest first.
// Only the job's next run can continue it, and must say so.
func continuationOf(r result, later []result, lock string, p *present) continuation {
	if !r.job.MayContinue(r.cause, r.exit) || r.verdict() == schema.VerdictSucceeded {
		return continuation{}
	}
	id := r.jobID(lock)
	for _, next := range slices.Backward(later) {
		switch {
		case next.gaveUp || next.jobID(lock) != id:
		case next.continues:
			return continuation{true, next.actors.Value().host}
		default:
			return continuation{}
		}
	}
	return p.continuation(id, r.job.Saved(r.cause, r.exit))
}

// continuation looks among the holders and waiters. A job that was saved goes on as soon as it asks for its lock again.
func (p *present) continuation(id schema.JobID, saved bool) continuation {
	s := p.continuations[id]
	if s.to == "" && !saved {
		return continuation{}
	}
	return s
}

// goesOn reports whether the only open failure of a job is a run that a holder or a waiter continues.
func (p *present) goesOn(j *jobs.Result) bool {
	if j.Failures != 1 || !j.Failure.Job.MayContinue(j.Failure.Cause, j.Failure.Exit) {
		return false
	}
	id := j.JobID
	if j.Failure.Call.Digest != 0 {
		id = schema.JobID{Lock: j.Lock, User: j.User, Name: j.Name}
		if j.Name != "" {
			id.Program = j.Failure.Program
		}
	}
	return p.continuation(id, j.Failure.Saved()).moved
}

// noteContinuation notes a holder or waiter that resumes its jobs. host is empty unless it has been restored.
func (p *present) noteContinuation(ids []schema.JobID, name, host string) {
	if p.continuations == nil {
		p.continuations = make(map[schema.JobID]continuation)
	}
	for _, id := range ids {
		p.continuations[id] = continuation{true, max(host, p.continuations[id].to)}
		if name != "" {
			id = schema.JobID{Lock: id.Lock, User: id.User, Program: id.Program, Name: name}
			p.continuations[id] = continuation{true, max(host, p.continuations[id].to)}
		}
	}
}

// Continuations tells one answer about runs which of them were continued. The answer is useful without
// that, so Continuations knows nothing if the list of jobs is slow or fails.
type Continuations struct {
	Source JobSource // may be nil

	jobs  map[string]api.Job
	spent time.Duration
}

// Job returns the job of a lock with its recent runs, or the zero value.
func (v *Continuations) Job(ctx context.Context, lock string) api.Job {
	j, known := v.jobs[lock]
	if known || v.Source == nil || v.spent >= continuationTime {
		return j
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, continuationTime-v.spent)
	defer cancel()
	p, err := v.Source(ctx, JobQuery{Lock: []byte(lock), Recent: true})
	if err == nil && len(p.Jobs) > 0 {
		j = p.Jobs[0]
	}
	if v.jobs == nil {
		v.jobs = make(map[string]api.Job)
	}
	v.jobs[lock], v.spent = j, v.spent+time.Since(began)
	return j
}

// Describe is [Record.Describe] with the continuation of an interrupted run.
func (v *Continuations) Describe(ctx context.Context, r *Record, admin bool) api.Record {
	d := r.Describe(admin)
	if r.MayMove() && len(r.Locks) > 0 {
		CopyContinuation(&d, v.Job(ctx, r.jobLock()))
	}
	return d
}

// CopyContinuation adds its continuation and its name to a record that is among the job's recent runs.
func CopyContinuation(d *api.Record, j api.Job) {
	for _, r := range j.Recent {
		if r.Fence == d.Fence {
			d.Moved, d.MovedTo, d.Job, d.Repeats = r.Moved, r.MovedTo, r.Job, r.Repeats
			d.StartedOver, d.Intruder = r.StartedOver, r.Intruder
		}
	}
}

// Correct adds the continuations and the failures to the description of a lock.
func (v *Continuations) Correct(ctx context.Context, why *api.Why) {
	hasNamedHolder := slices.ContainsFunc(why.Holders, func(h api.Holder) bool { return h.Job != "" })
	if len(why.Runs) == 0 && !hasNamedHolder {
		return
	}
	j := v.Job(ctx, transport.FromUTF8(why.Lock))
	why.OpenFailures, why.Runs = j.OpenFailures, withFailures(why.Runs, j.Recent)
	for i := range why.Runs {
		r := &why.Runs[i]
		d := api.Record{Fence: r.Fence}
		CopyContinuation(&d, j)
		r.Moved, r.MovedTo, r.Job, r.Repeats = d.Moved, d.MovedTo, d.Job, d.Repeats
		r.StartedOver, r.Intruder = d.StartedOver, d.Intruder
	}
}

// withFailures adds the failures of libraries to the table's runs, which lack them. It also adds their later runs, or
// else a failure would seem to be the last run. Both lists have the latest run first.
func withFailures(runs []api.Run, recent []api.Record) []api.Run {
	hasFailed := false
	for _, r := range slices.Backward(recent) {
		isListed := slices.ContainsFunc(runs, func(v api.Run) bool { return v.Fence == r.Fence })
		if r.Kind != api.RecordHold || isListed {
			continue
		}
		hasFailed = hasFailed || r.Failed
		if !hasFailed {
			continue
		}
		i := slices.IndexFunc(runs, func(v api.Run) bool { return v.Began+v.Took <= r.Ended })
		if i < 0 {
			i = len(runs)
		}
		runs = slices.Insert(runs, i, api.Run{
			Fence: r.Fence, Owner: cmp.Or(r.Owner, r.User), User: r.User, Host: r.Host, Began: r.Began, Took: r.Took,
			Status: r.Status, Failed: r.Failed, Saved: r.Saved, Verdict: r.Verdict, Cause: r.Cause, By: r.By,
		})
	}
	return runs[:min(len(runs), schema.MaxRuns)]
}

package history

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

// The table does not judge the runs from before schema.FormatResults, and they state nothing about their jobs. So the
// rules of that time decide which of their failures are open, until the leader has handed these over to the table.

// poolFailureAge is how long a failure in a pool was open before schema.FormatResults.
const poolFailureAge = 24 * time.Hour

// notePoolFailure keeps each user's last failure in a pool that the table may not have judged, however many runs follow it.
func (j *job) notePoolFailure(r result) {
	if !r.pooled || r.job.Reports || !r.failed() {
		return
	}
	i := slices.IndexFunc(j.poolFailures, r.hasUserOf)
	switch {
	case i < 0:
		j.poolFailures = append(j.poolFailures, r)
	case latestFirst(r, j.poolFailures[i]) <= 0:
		j.poolFailures[i] = r
	}
	slices.SortFunc(j.poolFailures, latestFirst)
	j.poolFailures = j.poolFailures[:min(len(j.poolFailures), maxRecent)]
}

func (r result) hasUserOf(other result) bool {
	return r.actors.Value().user == other.actors.Value().user
}

// unjudgedUntil returns the Unix time up to which the table may lack the failures of runs, or else 0.
func (r Reader) unjudgedUntil() (until int64) {
	r.Table(func(m *fsm.View) {
		until = int64(m.HandoverTime())
		if m.Format() < schema.FormatResults {
			until = time.Now().Add(time.Minute).UnixMilli() // the leader's clock may be ahead
		}
	})
	return until
}

// earlierFailures returns the open failures among the runs that had ended by a time, unless the table has them.
// These are the lock's last run, and the recent failures in a pool.
func (j *job) earlierFailures(p *present, until int64) (list []result) {
	for _, r := range j.poolFailures {
		if r.ended <= until && until-r.ended < poolFailureAge.Milliseconds() {
			list = append(list, r)
		}
	}
	i := slices.IndexFunc(j.recent, func(r result) bool { return r.ended <= until })
	if i >= 0 && j.recent[i].leavesWork(j.recent[:i], p) && !slices.ContainsFunc(list, j.recent[i].hasUserOf) {
		list = append(list, j.recent[i])
	}
	return slices.DeleteFunc(list, func(r result) bool {
		return slices.ContainsFunc(p.results, func(v *jobs.Result) bool { return v.Failure != nil && v.Failure.Fence == r.fence })
	})
}

// leavesWork reports whether a run has failed, or has given way for good, and its user has not succeeded in the later runs.
func (r result) leavesWork(later []result, p *present) bool {
	mayGoOn := p.waiters > 0 || slices.ContainsFunc(p.holds, func(h *schema.Hold) bool { return h.UserName() == r.actors.Value().user })
	redone := slices.ContainsFunc(later, func(v result) bool { return v.hasUserOf(r) && v.verdict() == schema.VerdictSucceeded })
	return !redone && (r.failed() || r.cause.GivesWay() && r.exit != schema.ExitNotRun && !mayGoOn)
}

// addEarlierFailures adds the open failures that the table lacks.
func (t *presentJobs) addEarlierFailures(d *api.Job, lock string, j *job, q *JobQuery, until int64) {
	for _, r := range j.earlierFailures(t.of(lock), until) {
		user := r.actors.Value().user
		if !q.wantsJob(user, "") || t.mutedUntil(lock, user, "") != 0 {
			continue
		}
		d.OpenFailures++
		if len(d.Open) < maxRecent {
			d.Open = append(d.Open, api.OpenFailure{Runs: 1, Since: r.ended, Last: r.record().summary()})
		}
	}
}

// Handover returns the commands that give the table the open failures from before schema.FormatResults.
// It returns none if the table does not wait for them.
func (r Reader) Handover(ctx context.Context) (commands []schema.Reopen, err error) {
	var until int64
	r.Table(func(m *fsm.View) { until = int64(m.HandoverTime()) })
	if until == 0 {
		return nil, nil
	}
	table := r.readTable(&JobQuery{Prefix: true, Failed: true}, false)
	err = r.catchUp(ctx, false)
	if err != nil {
		return nil, err
	}
	var failures []schema.EarlierFailure
	x := r.Store.jobs
	x.mu.Lock()
	defer x.mu.Unlock()
	x.all.Ascend(func(j *job) bool {
		for _, v := range j.earlierFailures(cmp.Or(table.byLock[j.name], new(present)), until) {
			a := v.actors.Value()
			failures = append(failures, schema.EarlierFailure{Lock: j.name, User: a.user, Run: schema.EarlierRun{
				Fence: v.fence, Host: a.host, By: a.by, Ended: schema.Millis(v.ended), Took: schema.Millis(max(v.ended-v.began, 0)), Cause: v.cause, Exit: v.exit,
			}})
		}
		return true
	})
	for some := range slices.Chunk(failures, schema.MaxReopened) {
		commands = append(commands, schema.Reopen{Failures: some})
	}
	return append(commands, schema.Reopen{Last: true}), nil
}

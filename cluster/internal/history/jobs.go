package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

const (
	// pageJobs is the number of jobs in a page. With their recent runs, a page has a tenth of that.
	pageJobs = 1000

	// A schedule is overdue after a tenth more than its period, and overdueSlack. It counts as given up
	// retiredAfter later. The alert LockerdJobMissed has the same rule.
	overdueSlack = 30 * time.Minute
	retiredAfter = 7 * 24 * time.Hour
)

// JobQuery selects jobs. Nodes send it as JSON, so its texts are bytes.
type JobQuery struct {
	Lock   []byte
	Prefix bool   // Lock is the beginning of a name
	After  []byte // only later names
	User   []byte // only this user's runs and waiters count
	Failed bool   // only the jobs that are overdue, or have a warning or a recent failure
	Recent bool   // set Job.Recent
	Stale  bool   // as in Query
}

func (q *JobQuery) wantsName(name string) bool {
	return name > string(q.After) && strings.HasPrefix(name, string(q.Lock)) && (q.Prefix || len(name) == len(q.Lock))
}

func (q *JobQuery) wantsOwner(owner string) bool {
	return len(q.User) == 0 || UserOf(owner) == string(q.User)
}

// JobSource returns one page of jobs. It applies no lock rules, and hides no part of a command.
type JobSource func(context.Context, JobQuery) (api.Jobs, error)

// Visible returns the first page that has jobs which a caller may see. Next never names a hidden lock.
func (src JobSource) Visible(ctx context.Context, q JobQuery, sees func(locks []string) bool, admin bool) (api.Jobs, error) {
	for {
		p, err := src(ctx, q)
		if err != nil {
			return p, err
		}
		p.Jobs = slices.DeleteFunc(p.Jobs, func(j api.Job) bool { return !sees([]string{transport.FromUTF8(j.Lock)}) })
		if p.Next != "" && len(p.Jobs) == 0 {
			q.After = []byte(transport.FromUTF8(p.Next))
			continue
		}
		if p.Next != "" {
			p.Next = p.Jobs[len(p.Jobs)-1].Lock
		}
		for i := 0; i < len(p.Jobs) && !admin; i++ {
			hideArguments(&p.Jobs[i])
		}
		return p, nil
	}
}

func hideArguments(j *api.Job) {
	for _, r := range []*api.Record{j.Last, j.LastSuccess, j.LastFailure} {
		if r != nil {
			r.Command = view.Program(r.Command)
		}
	}
	for i := range j.Recent {
		j.Recent[i].Command = view.Program(j.Recent[i].Command)
	}
}

// present is what the table knows of a job.
type present struct {
	holds      []*fsm.Hold // only runs
	waits      []*fsm.Wait
	hasCommand bool
	schedule   fsm.Schedule
	runs       []*fsm.Run // of a schedule, whose period may be longer than the history
}

// Jobs is the [JobSource] of a server. Its cost depends on the answer and the table, not on the history.
func (r Reader) Jobs(ctx context.Context, q JobQuery) (api.Jobs, error) {
	// The table comes first, so a run that ends meanwhile is in at least one of the two.
	now, table := time.Now().UnixMilli(), r.presentJobs(&q)
	err := r.catchUp(ctx, q.Stale)
	if err != nil {
		return api.Jobs{}, fmt.Errorf("the server is still reading its history: %w", err)
	}
	limit := pageJobs
	if q.Recent {
		limit /= 10
	}
	x := r.Store.jobs
	x.mu.Lock()
	defer x.mu.Unlock()
	since := r.indexSince()
	p := api.Jobs{Jobs: []api.Job{}, Since: max(since, x.born), Stale: q.Stale}
	p.Gaps = slices.ContainsFunc(x.gaps, func(g stretch) bool { return g.ended >= since })
	add := func(name string) bool {
		j, _ := x.all.Get(&job{name: name})
		d := describeJob(name, j, table[name], &q, since, now)
		wanted := d.Last != nil || table[name].hasCommand
		if q.Failed {
			wanted = d.LastFailure != nil || d.NeedsAttention()
		}
		if wanted {
			p.Jobs = append(p.Jobs, d)
		}
		if len(p.Jobs) == limit {
			p.Next = d.Lock
		}
		return p.Next == ""
	}
	tree, names := x.all, slices.Sorted(maps.Keys(table))
	if q.Failed {
		tree = x.failing
	}
	// Merge the names of the index with those of the table.
	tree.AscendGreaterOrEqual(&job{name: max(string(q.Lock), string(q.After)+"\x00")}, func(j *job) bool {
		for ; len(names) > 0 && names[0] <= j.name; names = names[1:] {
			if names[0] < j.name && !add(names[0]) {
				return false
			}
		}
		return q.wantsName(j.name) && add(j.name)
	})
	for i := 0; i < len(names) && p.Next == ""; i++ {
		add(names[i])
	}
	return p, nil
}

// presentJobs reads the holds and waiters from a snapshot, so that their number delays no grant.
// A query for one lock reads only that lock.
func (r Reader) presentJobs(q *JobQuery) map[string]present {
	jobs := make(map[string]present)
	var table *fsm.Snapshot
	var holds []*fsm.Hold
	var waits []*fsm.Wait
	r.Table(func(m *fsm.Machine) {
		if q.Prefix {
			table = m.Snapshot()
		} else {
			holds, waits = m.Holders(string(q.Lock)), slices.Collect(m.Queue(string(q.Lock)))
		}
		for _, s := range m.Schedules() {
			if q.wantsName(s.Lock) {
				jobs[s.Lock] = present{schedule: s, runs: m.Runs(s.Lock)}
			}
		}
	})
	if table != nil {
		holds, waits = table.Holds(), table.Waits()
	}
	for _, h := range holds {
		for _, name := range h.Locks {
			if view.IsRun(h) && q.wantsName(name) && q.wantsOwner(h.Owner) {
				p := jobs[name]
				p.holds, p.hasCommand = append(p.holds, h), true
				jobs[name] = p
			}
		}
	}
	for _, w := range waits {
		for _, name := range w.Request.Locks {
			if q.wantsName(name) && q.wantsOwner(w.Request.Owner) {
				p := jobs[name]
				p.waits, p.hasCommand = append(p.waits, w), p.hasCommand || w.Request.Command != ""
				jobs[name] = p
			}
		}
	}
	return jobs
}

// describeJob combines an entry of the index, which may be nil, with the table.
func describeJob(name string, j *job, p present, q *JobQuery, since, now int64) api.Job {
	if j == nil || j.recent[0].ended < since {
		j, since = new(job), 0
		for _, r := range p.runs {
			began := int64(r.At.Unix)
			j.add(resultOf(&Record{Fence: r.Fence, Began: began, Ended: began + int64(r.Took), Exit: r.Exit, Cause: r.Cause, Owner: r.Owner, Host: r.Host, By: r.By}, name))
		}
	}
	d := api.Job{Lock: transport.ToUTF8(name), Running: len(p.holds), Waiters: len(p.waits)}
	for _, h := range p.holds {
		d.Warning = cmp.Or(d.Warning, transport.ToUTF8(h.Warning()))
	}
	wanted := func(r result) bool {
		return r.fence != 0 && (len(q.User) == 0 || r.actors.Value().user == string(q.User))
	}
	describe := func(r result, v verdict) *api.Record {
		d := r.record().Describe(true)
		d.Owner, d.Mode, d.User = "", "", transport.ToUTF8(r.actors.Value().user)
		d.Failed, d.Moved, d.MovedTo = v.failed, v.moved, transport.ToUTF8(v.movedTo)
		return &d
	}
	for i, r := range j.recent {
		if !wanted(r) || r.ended < since || i >= maxRecent && !r.staysOpen(now) {
			continue
		}
		v := judge(r, j.recent[:i], p, now)
		if v.failed && (d.Last == nil || r.staysOpen(now)) {
			d.OpenFailures++
		}
		switch {
		case i >= maxRecent:
			d.EarlierFailures++
		case v.failed:
			d.Runs, d.Failures = d.Runs+1, d.Failures+1
		default:
			d.Runs++
		}
		if d.Last == nil {
			d.Last = describe(r, v)
		}
		if v.failed && d.LastFailure == nil {
			d.LastFailure = describe(r, v)
		}
		if r.succeeded() && d.LastSuccess == nil {
			d.LastSuccess = describe(r, v)
		}
		if q.Recent {
			d.Recent = append(d.Recent, *describe(r, v))
		}
	}
	if d.LastSuccess == nil && wanted(j.good) {
		d.LastSuccess = describe(j.good, verdict{})
	}
	if s := p.schedule; s.Runs > 1 && d.Runs > 0 {
		d.Period, d.Overdue = int64(s.Period), isOverdue(s, max(int64(s.Succeeded), j.good.ended), now)
	}
	return d
}

// isOverdue reports whether a schedule has missed its time. A successful run by hand counts too.
func isOverdue(s fsm.Schedule, succeeded, now int64) bool {
	allowed := int64(s.Period + s.Period/10)
	return now-succeeded > allowed+overdueSlack.Milliseconds() && now-int64(s.Ended) < allowed+retiredAfter.Milliseconds()
}

// ErrNoRun is the error of [Source.Output] if the history has no such run.
var ErrNoRun = errors.New("the history has no such run")

// Output returns the output of the run of a lock with this fence. Fence 0 means the run that ended
// last, or else a running one. Output reads the text only after may has accepted the run.
func (src Source) Output(ctx context.Context, q Query, sees func(locks []string) bool, may func(*Record) error, admin bool) (o api.Output, err error) {
	var run *Record
	q = Query{Lock: q.Lock, Fence: q.Fence, Stale: q.Stale, Runs: true, Limit: 100}
	isFound := func() bool { return run != nil && (run.Kind == Hold || q.Fence != 0) }
	_, err = src.Walk(ctx, q, func(r *Record) bool {
		if r.IsRun() && r.Fence == cmp.Or(q.Fence, r.Fence) && sees(r.Locks) && !isFound() && (run == nil || r.Kind == Hold) {
			run = new(*r)
		}
		return false
	}, func(Page) bool { return !isFound() })
	switch {
	case err != nil:
		return o, err
	case run == nil:
		return o, ErrNoRun
	}
	err = may(run)
	if err != nil {
		return o, err
	}
	o.Run = run.Describe(admin)
	q.Runs, q.Outputs, q.Fence, q.Since = false, true, run.Fence, run.Began
	_, err = src.Walk(ctx, q, func(r *Record) bool {
		if r.Kind == Output && r.Fence == run.Fence && r.Owner == run.Owner && !o.Ended {
			o.Path, o.Tail = transport.ToUTF8(r.Command), transport.ToUTF8(r.Reason)
			o.Ended, o.Size = r.Waited >= 0, max(r.Waited, 0)
		}
		return false
	}, func(Page) bool { return !o.Ended })
	return o, err
}

// outputRecord returns a record of the kind Output.
func outputRecord(c fsm.Output, now int64) *Record {
	r := &Record{Kind: Output, Locks: c.Locks, Began: now, Ended: now, Fence: c.Fence, Owner: c.Owner, Command: c.Path, Reason: c.Tail, Waited: -1}
	if c.Ended {
		r.Waited = int64(c.Size)
	}
	return r
}

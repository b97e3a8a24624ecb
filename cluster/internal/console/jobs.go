package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

const (
	// The first page shows at most topFailures of the jobs that need attention.
	topFailures = 10

	// jobPages is how many pages of jobs a page of the console reads for one query.
	jobPages = 5
)

var errOthersRun = errors.New("the run belongs to another user")

// jobsPage is the body of the list of jobs.
type jobsPage struct {
	Prefix  string
	Filters []option
	Jobs    foundJobs // by the prefix of their locks
	Named   foundJobs // by their own names
}

type foundJobs struct {
	Rows []jobRow
	Cut  bool // more jobs match
}

type jobRow struct {
	api.Job
	Name                   string
	Result, Success, Fault *runRow
	Strip                  []runRow      // the oldest first
	Faults                 some[*runRow] // the open ones of named jobs
	Unnamed                some[*runRow] // the latest open one of the other jobs
	Dismiss                *action
}

// OtherSuccess reports whether one of the open failures has outlasted a success.
func (r jobRow) OtherSuccess() bool {
	return slices.ContainsFunc(r.Open, func(f api.OpenFailure) bool { return f.OtherSuccess })
}

type runRow struct {
	api.Record
	Outcome, Class, Time, URL string
	Ago, Held                 span
}

// jobPage is the body of the page of one job, with the output of one run.
type jobPage struct {
	Job     *jobRow
	Run     *runRow
	Output  api.Output
	Text    string
	Refusal string // why there is no Run
}

// jobs returns the jobs that the viewer may see, the failures first. cut says that there are more.
func (c *Console) jobs(ctx context.Context, p *page, q history.JobQuery, pages int) (list []api.Job, cut bool) {
	ctx, cancel := context.WithTimeoutCause(ctx, clusterWait, fmt.Errorf("no answer within %v", clusterWait))
	defer cancel()
	q.Stale = p.Status.LeaderID == ""
	for range pages {
		got, err := history.JobSource(c.node.Jobs).Visible(ctx, q, p.sight.Sees, p.Who.IsAdmin())
		if err != nil {
			p.noteOnce("Cannot list the jobs: " + err.Error() + ".")
			break
		}
		if got.Gaps && p.Kind != "overview" {
			p.noteOnce("Some runs may be missing, because no reachable server has a part of the history.")
		}
		list, cut, q.After = append(list, got.Jobs...), got.Next != "", []byte(transport.FromUTF8(got.Next))
		if !cut {
			break
		}
	}
	explain.SortJobs(list)
	return list, cut
}

func (p *page) noteOnce(note string) {
	if !slices.Contains(p.Notes, note) {
		p.Notes = append(p.Notes, note)
	}
}

func (c *Console) jobList(ctx context.Context, p *page) any {
	b := jobsPage{Prefix: p.params.Get("prefix")}
	var show string
	show, b.Filters = p.choose("show", "all", "all", "failed")
	b.Jobs = c.findJobs(ctx, p, history.JobQuery{Lock: []byte(b.Prefix), Failed: show == "failed"})
	if b.Prefix != "" {
		b.Named = c.findJobs(ctx, p, history.JobQuery{Named: true, Part: []byte(b.Prefix), Failed: show == "failed"})
		b.Named.Rows = keep(b.Named.Rows, func(r jobRow) bool { return !strings.HasPrefix(r.Name, b.Prefix) })
	}
	return b
}

// findJobs lists the jobs whose locks begin with q.Lock. It reads the failed ones first, so that the others cannot crowd them out.
func (c *Console) findJobs(ctx context.Context, p *page, q history.JobQuery) foundJobs {
	onlyFailed := q.Failed
	q.Prefix, q.Failed, q.Recent = true, true, true
	list, cut := c.jobs(ctx, p, q, jobPages)
	if !onlyFailed {
		q.Failed = false
		others, more := c.jobs(ctx, p, q, 1)
		list, cut = append(list, keep(others, func(j api.Job) bool { return j.LastFailure == nil && !j.NeedsAttention() })...), cut || more
	}
	rows := describe(list, 2*maxRows, p.job)
	return foundJobs{Rows: rows.Rows, Cut: cut || rows.More > 0}
}

// openFailures returns the jobs for the first page.
func (c *Console) openFailures(ctx context.Context, p *page) some[jobRow] {
	list, _ := c.jobs(ctx, p, history.JobQuery{Prefix: true, Failed: true}, jobPages)
	return describe(keep(list, api.Job.NeedsAttention), topFailures, p.job)
}

// readTrouble reads the jobs that need attention, for the banner.
func (s *states) readTrouble(ctx context.Context, st *state) {
	if st.status.LeaderID == "" { // the banner is red without a leader
		return
	}
	st.trouble, st.troubleErr = ask(ctx, func(ctx context.Context, _ bool) (api.Jobs, error) {
		return s.node.Jobs(ctx, history.JobQuery{Prefix: true, Failed: true, Trouble: true})
	}, false)
}

// withJobs keeps the banner from being green above jobs that need attention. Red is for the cluster itself.
func (c *Console) withJobs(v verdict, p *page) verdict {
	if v.Red {
		return v
	}
	all := p.state.trouble
	bad := keep(all.Jobs, func(j api.Job) bool {
		return j.NeedsAttention() && p.sight.Sees([]string{transport.FromUTF8(j.Lock)})
	})
	var text string
	switch {
	case p.state.troubleErr != nil:
		text = "the results of its jobs are not known"
	case len(bad) == 1:
		text = "the job " + shortName(transport.FromUTF8(bad[0].Lock)) + " needs attention"
	case len(bad) > 1 && all.Next == "":
		text = fmt.Sprint(len(bad), " jobs need attention")
	case all.Next != "" || len(all.Forgotten) > 0:
		text = "many jobs need attention"
	default:
		return v
	}
	v.Amber, v.Line = true, api.Problem{Text: "The cluster works, but " + text + ".", Do: "See lockctl jobs --check."}
	return v
}

func (c *Console) job(ctx context.Context, p *page) any {
	var b jobPage
	list, _ := c.jobs(ctx, p, history.JobQuery{Lock: []byte(p.Query), Recent: true}, 1)
	if len(list) > 0 {
		b.Job = new(p.job(list[0]))
	}
	fence, err := strconv.ParseUint(cmp.Or(p.params.Get("fence"), "0"), 10, 64)
	if err != nil {
		b.Refusal = "The fence must be a number."
		return b
	}
	ctx, cancel := context.WithTimeoutCause(ctx, 4*clusterWait, fmt.Errorf("no answer within %v", 4*clusterWait))
	defer cancel()
	b.Output, err = history.Source(c.node.History).Output(ctx,
		history.Query{Lock: []byte(p.Query), Fence: schema.Fence(fence), Stale: p.Status.LeaderID == ""},
		p.sight.Sees,
		func(r *history.Record) error {
			run := r.Describe(p.Who.IsAdmin())
			if b.Job != nil && r.MayMove() {
				history.CopySequel(&run, b.Job.Job)
			}
			b.Run = p.run(p.Query, &run)
			if !p.Who.ReadsOutputOf(r.UserName(), r.Proven) {
				return errOthersRun
			}
			return nil
		}, p.Who.IsAdmin())
	switch {
	case errors.Is(err, history.ErrNoRun):
		b.Refusal = "The history has no such run."
	case errors.Is(err, errOthersRun):
		b.Refusal = "Only the job's user and administrators may read its output. Open the console with lockctl console, or sign in."
	case err != nil:
		b.Refusal = "Cannot read the output: " + err.Error() + "."
	}
	if err == nil && b.Output.Run.Kind == api.RecordWait {
		b.Run, b.Refusal = nil, "The last call has ended without a run: "+explain.Failure(b.Output.Run)+"."
	}
	b.Text = explain.OutputText(b.Output)
	return b
}

func (p *page) job(j api.Job) jobRow {
	name := transport.FromUTF8(j.Lock)
	r := jobRow{Job: j, Name: name, Result: p.run(name, j.Last), Success: p.run(name, j.LastSuccess), Fault: p.run(name, j.LastFailure)}
	r.Dismiss = p.dismissButton(j)
	fault := func(f api.OpenFailure) *runRow {
		row := p.run(name, &f.Last)
		row.Outcome = explain.Failure(f.Last)
		return row
	}
	r.Faults = describe(keep(j.Open, func(f api.OpenFailure) bool { return f.Last.Job != "" }), topHolders, fault)
	r.Unnamed = describe(keep(j.Open, func(f api.OpenFailure) bool { return f.Last.Job == "" }), 1, fault)
	if unlisted := j.OpenFailures - len(j.Open); len(r.Unnamed.Rows) > 0 {
		r.Unnamed.More += unlisted
	} else {
		r.Faults.More += unlisted
	}
	for _, v := range slices.Backward(j.Recent) {
		r.Strip = append(r.Strip, *p.run(name, &v))
	}
	return r
}

// run returns nil for a nil record.
func (p *page) run(lock string, r *api.Record) *runRow {
	if r == nil {
		return nil
	}
	at := time.UnixMilli(cmp.Or(r.Ended, r.Began))
	row := &runRow{
		Record: *r, Outcome: explain.Outcome(*r), Class: "unknown", Time: at.In(p.zone).Format(time.DateTime + " MST"),
		URL: outputURL(lock, r.Fence), Ago: span(time.Since(at).Milliseconds()), Held: span(r.Took),
	}
	if r.Kind == api.RecordWait { // it has no output
		row.URL = "/console/job?name=" + url.QueryEscape(lock)
	}
	switch {
	case r.Failed:
		row.Class = "failed"
	case explain.Succeeded(*r):
		row.Class = "succeeded"
	}
	return row
}

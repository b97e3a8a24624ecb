package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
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
	Text, Show string
	Filters    []option
	Jobs       some[jobRow] // by the names of their locks
	Named      some[jobRow] // by their own names
}

type jobRow struct {
	api.Job
	Name, URL              string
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

// LastIsOpen reports whether the row lists its last result among the open failures.
func (r jobRow) LastIsOpen() bool {
	return r.Result != nil && slices.ContainsFunc(slices.Concat(r.Faults.Rows, r.Unnamed.Rows), func(f *runRow) bool { return f.URL == r.Result.URL })
}

// Tally counts the failures in the strip.
func (r jobRow) Tally() string {
	var parts []string
	switch {
	case r.Runs == 1 && r.Failures == 1:
		parts = append(parts, "its only recent run failed")
	case r.Failures > 0:
		parts = append(parts, fmt.Sprintf("%d of the last %d runs failed", r.Failures, r.Runs))
	}
	switch {
	case r.EarlierFailures == 1:
		parts = append(parts, "1 earlier failure is still open")
	case r.EarlierFailures > 1:
		parts = append(parts, fmt.Sprint(r.EarlierFailures, " earlier failures are still open"))
	}
	return strings.Join(parts, ", and ")
}

type runRow struct {
	api.Record
	Outcome, Class, Time, URL string
	Ago, Held                 span
}

// jobPage is the body of the page of one job, with the output of one run.
type jobPage struct {
	Part    string // the page counts only the jobs whose names contain it
	Job     *jobRow
	Run     *runRow
	Output  api.Output
	Text    string
	Refusal string // why there is no Run
}

// jobs returns the jobs that the viewer may see, the failures first. If there are more, next is the lock after which they begin.
func (c *Console) jobs(ctx context.Context, p *page, q history.JobQuery, pages int) (list []api.Job, next string) {
	ctx, cancel := context.WithTimeoutCause(ctx, clusterWait, fmt.Errorf("no answer within %v", clusterWait))
	defer cancel()
	q.Stale = p.Status.LeaderID == ""
	for range pages {
		got, err := history.JobSource(c.node.Jobs).Visible(ctx, q, p.visibility.Sees, p.Who.IsAdmin())
		if err != nil {
			p.noteOnce("Cannot list the jobs: " + err.Error() + ".")
			break
		}
		if got.Gaps && p.Kind != "overview" {
			p.noteOnce("Some runs may be missing, because no reachable server has a part of the history.")
		}
		list, next = append(list, got.Jobs...), transport.FromUTF8(got.Next)
		q.After = []byte(next)
		if next == "" {
			break
		}
	}
	explain.SortJobs(list)
	return list, next
}

func (p *page) noteOnce(note string) {
	if !slices.Contains(p.Notes, note) {
		p.Notes = append(p.Notes, note)
	}
}

func (c *Console) jobList(ctx context.Context, p *page) any {
	b := jobsPage{Text: strings.TrimSpace(p.params.Get("prefix"))}
	b.Show, b.Filters = p.choose("show", "all", "all", "failed")
	b.Jobs = c.findJobs(ctx, p, "jobs", history.JobQuery{LockPart: []byte(b.Text), Failed: b.Show == "failed"})
	if b.Text != "" {
		b.Named = c.findJobs(ctx, p, "named", history.JobQuery{Named: true, Part: []byte(b.Text), Failed: b.Show == "failed"})
		b.Named.Rows = keep(b.Named.Rows, func(r jobRow) bool { return !strings.Contains(strings.ToLower(r.Name), strings.ToLower(b.Text)) })
	}
	return b
}

// findJobs returns a page of the jobs whose locks begin with q.Lock. The failed ones come first, so that the others cannot
// crowd them out. It reads a limited batch of jobs, after the lock that the parameter position-failed or position-other names.
// The parameter position itself counts the rows of that batch.
func (c *Console) findJobs(ctx context.Context, p *page, position string, q history.JobQuery) some[jobRow] {
	failedAt, otherAt := position+"-failed", position+"-other"
	onlyFailed := q.Failed
	q.Prefix, q.Recent = true, true
	var list []api.Job
	var nextFailed, nextOther string
	if p.params.Get(otherAt) == "" {
		q.Failed, q.After = true, []byte(p.params.Get(failedAt))
		list, nextFailed = c.jobs(ctx, p, q, jobPages)
	}
	if !onlyFailed && nextFailed == "" {
		var others []api.Job
		q.Failed, q.After = false, []byte(p.params.Get(otherAt))
		others, nextOther = c.jobs(ctx, p, q, 1)
		list = append(list, keep(others, func(j api.Job) bool { return j.LastFailure == nil && !j.NeedsAttention() })...)
	}
	rows := paged(p, position, list, 2*maxRows, func(j api.Job) jobRow { return p.namedJob(j, string(q.Part)) })
	hasEarlier, hasLater := p.params.Get(failedAt)+p.params.Get(otherAt) != "", nextFailed+nextOther != ""
	if !hasEarlier && !hasLater {
		return rows
	}
	var next []string
	if hasLater {
		next = []string{"", nextFailed, nextOther}
	}
	links, batches := cmp.Or(rows.Pager, new(pager)), p.cursorLinks([]string{position, failedAt, otherAt}, next)
	links.Text, links.Last = "", "" // the total is not known
	links.Next = cmp.Or(links.Next, batches.Next)
	if hasEarlier {
		links.First, links.Previous = batches.First, cmp.Or(links.Previous, batches.Previous)
	}
	rows.Pager = links
	return rows
}

// openFailures returns the jobs for the first page. If the banner has all their names, it reads only the locks of its rows.
func (c *Console) openFailures(ctx context.Context, p *page) some[jobRow] {
	if s := p.state; s.status.LeaderID == "" || s.troubleErr != nil || s.trouble.Next != "" {
		list, _ := c.jobs(ctx, p, history.JobQuery{Prefix: true, Failed: true}, jobPages)
		return describe(keep(list, api.Job.NeedsAttention), topFailures, p.job)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, clusterWait, fmt.Errorf("no answer within %v", clusterWait))
	defer cancel()
	bad := p.troubledJobs()
	explain.SortJobs(bad)
	shown := first(bad, topFailures)
	var list []api.Job
	for _, j := range shown.Rows { // the banner has not waited for the latest runs
		own, _ := c.jobs(ctx, p, history.JobQuery{Lock: []byte(transport.FromUTF8(j.Lock)), Failed: true}, 1)
		list = append(list, own...)
	}
	rows := describe(keep(list, api.Job.NeedsAttention), topFailures, p.job)
	rows.More = shown.More
	return rows
}

// troubledJobs returns the jobs of the banner that the viewer may see.
func (p *page) troubledJobs() []api.Job {
	return keep(p.state.trouble.Jobs, func(j api.Job) bool {
		return j.NeedsAttention() && p.visibility.Sees([]string{transport.FromUTF8(j.Lock)})
	})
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
	all, bad := p.state.trouble, p.troubledJobs()
	text, do := "", `See "Jobs that need attention" on the first page.`
	switch {
	case p.state.troubleErr != nil:
		text, do = "the results of its jobs are not known", "See lockctl jobs --check."
	case len(bad) == 1:
		text = "the job " + shortName(transport.FromUTF8(bad[0].Lock)) + " needs attention"
	case len(bad) > 1 && all.Next == "":
		text = fmt.Sprint(len(bad), " jobs need attention")
	case all.Next != "":
		text = "many jobs need attention"
	case len(all.Forgotten) > 0: // no page lists these
		text, do = "many jobs need attention", "See lockctl jobs --check."
	default:
		return v
	}
	v.Amber, v.Line = true, api.Problem{Text: "The cluster works, but " + text + ".", Do: do}
	return v
}

func (c *Console) job(ctx context.Context, p *page) any {
	b := jobPage{Part: p.jobPart()}
	list, _ := c.jobs(ctx, p, history.JobQuery{Lock: []byte(p.Query), Recent: true, Named: b.Part != "", Part: []byte(b.Part)}, 1)
	if len(list) > 0 {
		b.Job = new(p.namedJob(list[0], b.Part))
	}
	if p.params.Has("call") {
		b.Run = p.run(p.Query, c.failedCall(ctx, p, list))
		if b.Run == nil {
			b.Refusal = "The history has no such call."
		}
		return b
	}
	fence, err := strconv.ParseUint(cmp.Or(p.params.Get("fence"), "0"), 10, 64)
	if err != nil {
		b.Refusal = "The fence must be a number."
		return b
	}
	ctx, cancel := context.WithTimeoutCause(ctx, 4*clusterWait, fmt.Errorf("no answer within %v", 4*clusterWait))
	defer cancel()
	b.Output, err = history.Source(c.node.History).Output(ctx,
		history.Query{Lock: []byte(p.Query), JobPart: []byte(b.Part), Fence: schema.Fence(fence), Stale: p.Status.LeaderID == ""},
		p.visibility.Sees,
		func(r *history.Record) error {
			run := r.Describe(p.Who.IsAdmin())
			if b.Job != nil && r.MayMove() {
				history.CopyContinuation(&run, b.Job.Job)
			}
			b.Run = p.run(p.Query, &run)
			if !p.Who.ReadsOutputOf(r.UserName(), r.Proven) {
				b.Refusal = p.outputRefusal(r.UserName())
				return errOthersRun
			}
			return nil
		}, p.Who.IsAdmin())
	switch {
	case errors.Is(err, history.ErrNoRun):
		b.Refusal = "The history has no such run."
	case errors.Is(err, errOthersRun):
	case err != nil:
		b.Refusal = "Cannot read the output: " + err.Error() + "."
	}
	b.Text = explain.OutputText(b.Output)
	return b
}

// outputRefusal tells a viewer who may not read the output of a user's run how to get it.
func (p *page) outputRefusal(user string) string {
	const rule = "Only the job's user and administrators may read its output. "
	switch {
	case p.Who.User == "" && p.FromProgram:
		return rule + "Start lockctl console with a key or a token."
	case p.Who.User == "":
		return rule + "Open the console with lockctl console, or sign in."
	case p.Who.ReadsOutputOf(user, false):
		return rule + "Your name is not proven, so start lockctl console with a token, or on a host with a node."
	}
	return fmt.Sprintf("%sYou are %s, so ask %s or an administrator.", rule, shortName(p.Who.User), shortName(user))
}

// failedCall returns the call without a run that a link of runURL names, or nil. Some calls are only in the table, and
// so among the results of the jobs.
func (c *Console) failedCall(ctx context.Context, p *page, jobs []api.Job) *api.Record {
	var known []api.Record
	for _, j := range jobs {
		known = append(known, j.Recent...)
		for _, f := range j.Open {
			known = append(known, f.Last)
		}
		if j.Last != nil {
			known = append(known, *j.Last)
		}
	}
	isNamed := func(r api.Record) bool { return r.Kind == api.RecordWait && callID(&r) == p.params.Get("call") }
	if !slices.ContainsFunc(known, isNamed) {
		text, _, _ := strings.Cut(p.params.Get("call"), "-")
		ended, _ := strconv.ParseInt(text, 10, 64)
		x, _ := c.past(ctx, p, history.Query{Lock: []byte(p.Query), Failed: true}, period{since: ended, until: max(ended, 0) + 1})
		known = describe(x.records, maxRecords, func(r history.Record) api.Record { return r.Describe(p.Who.IsAdmin()) }).Rows
	}
	if i := slices.IndexFunc(known, isNamed); i >= 0 {
		return &known[i]
	}
	return nil
}

// jobURL leads to the latest run under a lock, among those whose job name contains part.
func jobURL(lock, part string) string {
	link := "/console/job?name=" + url.QueryEscape(lock)
	if part != "" {
		link += "&job=" + url.QueryEscape(part)
	}
	return link
}

// runURL leads to one run, or to one call that has failed without a run.
func runURL(lock string, r *api.Record) string {
	if r.Kind == api.RecordWait {
		return jobURL(lock, "") + "&call=" + callID(r)
	}
	return fmt.Sprint(jobURL(lock, ""), "&fence=", r.Fence)
}

// callID stands in for the fence that a call without a run lacks. It begins with the time of the call's end.
func callID(r *api.Record) string {
	return fmt.Sprintf("%d-%x", r.Ended, crc32.ChecksumIEEE(fmt.Appendf(nil, "%q %q %q", r.User, r.Host, r.Job)))
}

// namedJob is like job, for a job that counts only the runs whose names contain part.
func (p *page) namedJob(j api.Job, part string) jobRow {
	r := p.job(j)
	r.URL = jobURL(r.Name, part)
	return r
}

func (p *page) job(j api.Job) jobRow {
	name := transport.FromUTF8(j.Lock)
	r := jobRow{Job: j, Name: name, URL: jobURL(name, ""), Result: p.run(name, j.Last), Success: p.run(name, j.LastSuccess), Fault: p.run(name, j.LastFailure)}
	r.Dismiss, r.Stuck = p.dismissButton(j), p.advice(explain.Received(j.Stuck, j.StuckPhrases))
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
		URL: runURL(lock, r), Ago: span(time.Since(at).Milliseconds()), Held: span(r.Took),
	}
	if r.Kind == api.RecordWait {
		row.Outcome, row.Held = explain.Failure(*r), span(r.Waited)
	}
	switch {
	case r.Failed:
		row.Class = "failed"
	case explain.Succeeded(*r):
		row.Class = "succeeded"
	}
	return row
}

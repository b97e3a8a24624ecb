package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/explain"
	"github.com/lockerd/lockerd/transport"
)

func (p *program) jobsCommand() *cobra.Command {
	var q admin.JobQuery
	var check bool
	c := &cobra.Command{
		Use:   "jobs [PREFIX]",
		Short: "List the jobs with their last results, failures first",
		Long: `jobs has a line for each lock under which commands have run. RECENT counts its last 50 runs. A job is
FAILED if its last run has failed. A pool or a shared lock also stays FAILED for 24 hours after each failure.
A run that has failed over or given way is a failure only if the same user and program do not continue it.
A job with lockersh --once is OVERDUE if it has not succeeded in its usual time. A running job has a WARNING
if its checkpoints fail.

With --check, jobs lists only the jobs in these three states. The exit status is
0 if there are none, 1 if there are some or no job matches, and 69 if the cluster cannot tell.`,
		Example: `  lockctl jobs
  lockctl jobs ci/ --user alice --failed
  lockctl jobs nightly/ --check`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			q.Lock, q.User = transport.ToUTF8(q.Lock), transport.ToUTF8(q.User)
			if len(args) == 1 {
				if q.Lock != "" || args[0] == "" {
					return errors.New("jobs takes one prefix, or --lock, or neither")
				}
				q.Prefix = parsePattern(args[0]).text
			}
			q.Failed = q.Failed && !check    // a check must know whether any job matches
			p.findAdminSocket(cmd, sameNode) // the admin socket also shows the locks that lock rules hide
			all, err := p.allJobs(cmd.Context(), q)
			if err != nil {
				return err
			}
			if len(all.Jobs) == 0 {
				p.noteInnerStar(pattern{text: q.Prefix})
			}
			if check {
				return p.checkJobs(all)
			}
			if q.Failed {
				return p.printJobs(all.Jobs, "No such job has failed recently.")
			}
			return p.printJobs(all.Jobs, "No such job has run since "+explain.Time(all.Since)+".")
		},
	}
	f := c.Flags()
	f.StringVar(&q.Lock, "lock", "", "list only the lock with exactly this `name`")
	f.StringVar(&q.User, "user", "", "count only the runs and waiters of the user with this `name`")
	f.BoolVar(&q.Failed, "failed", false, "list only the jobs that are overdue, or have a warning or a failure among their recent runs")
	f.BoolVar(&check, "check", false, "for monitors: end with status 1 if a job is FAILED or OVERDUE, or has a WARNING")
	return c
}

// allJobs reads all pages, and sorts the jobs.
func (p *program) allJobs(ctx context.Context, q admin.JobQuery) (all api.Jobs, err error) {
	all.Jobs = []api.Job{}
	for more := true; more; more = q.After != "" {
		page, err := ask(ctx, p, with((*admin.Client).Jobs, q))
		if err != nil {
			return all, err
		}
		all.Jobs, q.After = append(all.Jobs, page.Jobs...), page.Next
		all.Since, all.Gaps, all.Stale = page.Since, all.Gaps || page.Gaps, all.Stale || page.Stale
	}
	if all.Stale {
		fmt.Fprintln(p.errs, staleNote)
	}
	if all.Gaps {
		fmt.Fprintln(p.errs, "lockctl: some runs may be missing, because no reachable server has a part of the history: see lockctl history")
	}
	explain.SortJobs(all.Jobs)
	return all, nil
}

func (p *program) checkJobs(all api.Jobs) error {
	total := len(all.Jobs)
	bad := slices.DeleteFunc(all.Jobs, func(j api.Job) bool { return !j.NeedsAttention() })
	switch {
	case len(bad) == 0 && all.Stale:
		return exitStatus(exitNoAnswer)
	case total == 0:
		return errors.Join(p.printJobs(bad, "NOT OK: no such job has run."), exitStatus(exitRefused))
	case len(bad) == 0:
		return p.printJobs(bad, fmt.Sprintf("OK: 0 of %d jobs have failed or are overdue.", total))
	case !p.json && slices.ContainsFunc(bad, func(j api.Job) bool { return j.Warning != "" }):
		fmt.Fprintf(p.out, "NOT OK: %d of %d jobs have failed, are overdue or have a warning.\n", len(bad), total)
	case !p.json:
		fmt.Fprintf(p.out, "NOT OK: %d of %d jobs have failed or are overdue.\n", len(bad), total)
	}
	return errors.Join(p.printJobs(bad, ""), exitStatus(exitRefused))
}

// printJobs prints a list, or the sentence none if the list is empty.
func (p *program) printJobs(list []api.Job, none string) error {
	if p.json {
		return p.printJSON(list)
	}
	if len(list) == 0 {
		fmt.Fprintln(p.out, none)
		return nil
	}
	w := p.columns()
	// A table never shortens a heading, so the blanks keep the times whole.
	fmt.Fprintf(w, "JOB\tSTATE\tRUNNING\tWAITING\tLAST RESULT\tHOST\t%-*s\tLAST SUCCESS\tRECENT\n", len(time.DateTime), "ENDED")
	for _, j := range list {
		result, host, ended, success, recent := "-", "-", "-", "-", "-"
		if j.Last != nil {
			result, host, ended = explain.Outcome(*j.Last), orDash(j.Last.Host), explain.Time(j.Last.Ended)
			recent = fmt.Sprintf("%d of %d failed", j.Failures, j.Runs)
		}
		if j.EarlierFailures > 0 {
			recent += fmt.Sprintf(", and %d before", j.EarlierFailures)
		}
		if j.LastSuccess != nil {
			success = max(time.Since(time.UnixMilli(j.LastSuccess.Ended)), 0).Round(time.Second).String() + " ago"
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%s\t%s\t%s\t%s\t%s\n", plain(j.Lock), jobState(j), j.Running, j.Waiters, result, host, ended, success, recent)
	}
	w.Flush()
	for _, j := range list {
		if j.Warning != "" {
			fmt.Fprintf(p.out, "%s: %s\n", plain(j.Lock), explain.Warning(j.Warning))
		}
	}
	if first := list[0]; first.LastFailure != nil {
		fmt.Fprintf(p.errs, "lockctl: to read the last lines of failed runs, use lockctl logs --failed %s\n", explain.Argument(first.Lock))
	}
	return nil
}

func jobState(j api.Job) string {
	failed := j.OpenFailures > 0
	switch {
	case failed && j.Overdue:
		return "FAILED, OVERDUE"
	case failed:
		return "FAILED"
	case j.Overdue:
		return "OVERDUE"
	case j.Warning != "":
		return "WARNING"
	case j.Last != nil && j.Last.MovedTo != "":
		return "moved, running"
	case j.Last != nil && j.Last.Moved:
		return "moved, waiting"
	case j.Last != nil && j.Last.Status != nil && *j.Last.Status == 0:
		return "ok"
	}
	return "-"
}

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// lockctl logs exits with status 1 if the run is unknown, is not known to be the caller's, or has reported no output. With
// --failed, it also exits with 1 if no recent run has failed. Without --json, it drops colours and escapes other control
// characters.
func (p *program) logsCommand() *cobra.Command {
	var fence uint64
	var failed bool
	var job string
	c := &cobra.Command{
		Use:   "logs NAME",
		Short: "Print the last lines of a job's output, and say where the rest is",
		Long: `logs prints the last 4 KiB that a run with lockersh --log has written. It takes the run that ended last.
A line on standard error names the run, its host and its file. Only the job's user and administrators may
read the output. Control characters are escaped; --json has the exact bytes.`,
		Example: `  lockctl logs nightly
  lockctl logs db --job backup
  lockctl logs build --fence 4711
  lockctl logs --failed 'ci/*'`,
		Args: func(cmd *cobra.Command, args []string) error {
			if failed && len(args) == 0 {
				return nil
			}
			if len(args) == 0 {
				return errors.New("logs takes the name of one lock, or --failed for the failures of all jobs")
			}
			return oneLock(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("fence") && (fence == 0 || failed || job != "") {
				return errors.New("--fence wants the fence of a run, and cannot be used with --failed or --job")
			}
			p.findAdminSocket(cmd, sameNode)
			if len(args) == 0 {
				args = []string{"*"}
			}
			if failed {
				return p.printFailedOutputs(cmd.Context(), parsePattern(args[0]), job)
			}
			err := p.printOutput(cmd.Context(), transport.ToUTF8(args[0]), job, fence)
			if err != nil && parsePattern(args[0]).isPrefix {
				fmt.Fprintln(p.errs, "lockctl: logs takes a prefix only with --failed")
			}
			return err
		},
	}
	c.Flags().Uint64Var(&fence, "fence", 0, "take the run with this `fence`; lockctl runs and history --failed list fences")
	c.Flags().Var((*jobName)(&job), "job", "take only the runs with this `name` of lockersh --job")
	c.Flags().BoolVar(&failed, "failed", false, "take all recent runs that have failed; NAME can then be 'PREFIX*', or be left out")
	return c
}

// printFailedOutputs goes on after a run whose output is missing, or belongs to another user.
func (p *program) printFailedOutputs(ctx context.Context, name pattern, job string) (status error) {
	q := admin.JobQuery{Failed: true, Recent: true, Job: job}
	q.Lock, q.Prefix = name.query()
	all, err := p.allJobs(ctx, q)
	if err != nil {
		return err
	}
	p.noteGaps(all)
	if !slices.ContainsFunc(all.Jobs, func(j api.Job) bool { return j.LastFailure != nil }) {
		hint := p.jobNameHint(ctx, q.Lock, "logs --failed")
		fmt.Fprintln(p.errs, "lockctl:", cmp.Or(hint, "no recent run of such a job has failed; lockctl jobs lists the names"))
		return exitStatus(exitRefused)
	}
	for _, j := range all.Jobs {
		for _, r := range slices.Backward(j.Recent) {
			if !r.Failed {
				continue
			}
			if r.Kind == api.RecordWait {
				p.noteNoRun(j.Lock, r)
				continue
			}
			switch err := p.printOutput(ctx, j.Lock, "", r.Fence); {
			case errors.Is(err, errRefused):
				fmt.Fprintf(p.errs, "lockctl: %s, fence %d: %s\n", plain(j.Lock), r.Fence, transport.Printable(err.Error()))
				status = exitStatus(exitRefused)
			case errors.As(err, new(exitStatus)):
				status = err
			case err != nil:
				return err
			}
		}
	}
	return status
}

// printOutput prints the output of one run. It takes the name as the HTTP API has it.
func (p *program) printOutput(ctx context.Context, lock, job string, fence uint64) error {
	o, err := ask(ctx, p, func(c *admin.Client, ctx context.Context) (api.Output, error) {
		if job != "" {
			return c.JobOutput(ctx, lock, job)
		}
		return c.Output(ctx, lock, fence)
	})
	if e, ok := errors.AsType[*admin.StatusError](err); ok && e.Code == http.StatusNotFound {
		hint := p.jobNameHint(ctx, lock, "logs")
		fmt.Fprintln(p.errs, "lockctl:", cmp.Or(hint, transport.Printable(e.Message)))
		return exitStatus(exitRefused)
	}
	if err != nil {
		return err
	}
	if p.json {
		return p.printJSON(o)
	}
	r, host := o.Run, orDash(o.Run.Host)
	run := fmt.Sprintf("lockctl: %s, fence %d, started %s on %s: %s", plain(explain.WithJob(lock, r.Job, lock)), r.Fence, explain.Time(r.Began), host, explain.Outcome(r))
	switch {
	case r.Kind == api.RecordWait:
		p.noteNoRun(lock, r)
		return exitStatus(exitRefused)
	case o.Path == "":
		fmt.Fprintf(p.errs, "%s; %s\n", run, whyNoOutput(r))
		return exitStatus(exitRefused)
	case !o.Ended:
		fmt.Fprintf(p.errs, "%s; it has not reported its last lines: see %s:%s\n", run, host, plain(o.Path))
		return exitStatus(exitRefused)
	case o.Size > int64(len(transport.FromUTF8(o.Tail))):
		fmt.Fprintf(p.errs, "%s; the end of its %d bytes in %s:%s\n", run, o.Size, host, plain(o.Path))
	default:
		fmt.Fprintf(p.errs, "%s; its %d bytes in %s:%s\n", run, o.Size, host, plain(o.Path))
	}
	fmt.Fprint(p.out, explain.OutputText(o))
	return nil
}

// noteNoRun describes a call that has failed without a run.
func (p *program) noteNoRun(lock string, r api.Record) {
	fmt.Fprintf(p.errs, "lockctl: %s, asked %s on %s: %s after %s, so it has no output\n",
		plain(explain.WithJob(lock, r.Job, lock)), explain.Time(r.Began), orDash(r.Host), explain.Failure(r), duration(r.Waited))
}

// exitNoLog is the status of a lockersh that cannot open the file of --log. A job may end with it too.
const exitNoLog = 73

// whyNoOutput names the likely cause if a run has reported no output.
func whyNoOutput(r api.Record) string {
	if r.Status != nil && *r.Status == exitNoLog {
		return "it has reported no output; lockersh ends with 73 if it cannot open the file of --log, so check that file and its folder"
	}
	return "it has reported no output, which needs lockersh --log FILE"
}

package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/internal/settings/timespan"
	"github.com/lockerd/lockerd/transport"
)

// maxDismissed is the number of names that dismiss prints.
const maxDismissed = 20

// The option --for silences a job for at most 366 days. For example, after "lockctl dismiss db --for 2d", a failure of
// tomorrow shows only when the two days are over, and only if it is still open then. The period of a schedule counts from
// the end of the silence.
//
// After --retired, the jobs become neither OVERDUE nor LATE. A new run ends that.
func (p *program) dismissCommand() *cobra.Command {
	var req api.DismissRequest
	var silence string
	c := &cobra.Command{
		Use:   "dismiss NAME",
		Short: "Close the open failures and overdue runs of a job, or silence it for a time",
		Long: `dismiss says that you know of a job's trouble, so that lockctl jobs --check no longer reports it. An overdue
job stays quiet until it has run again. NAME can be 'PREFIX*'. A user dismisses the user's own jobs, and an
operator or administrator those of all users. The history records who has done it.

With --for, the job is not reported for that time. A failure that is still open afterwards shows then. Another
dismiss ends the silence early.`,
		Example: `  lockctl dismiss night/report
  lockctl dismiss db --job backup
  lockctl dismiss 'night/*' --for 2d
  lockctl dismiss night/old-export --retired`,
		Args: oneLock,
		RunE: func(cmd *cobra.Command, args []string) error {
			span, err := spanFlag(cmd, "for", silence)
			switch {
			case err != nil:
				return err
			case cmd.Flags().Changed("user") && req.User == "":
				return errors.New("--user is empty; is a variable not set?")
			}
			name := parsePattern(args[0])
			req.Lock, req.Prefix, req.For = name.text, name.isPrefix, span.Milliseconds()
			req.User, req.By = transport.ToUTF8(req.User), transport.ToUTF8(userName())
			p.findAdminSocket(cmd, sameCluster)
			lock, _ := name.query()
			hint := p.jobNameHint(cmd.Context(), lock, dismissWords(req, silence)) // first, because any name can be silenced
			if hint != "" && span > 0 {
				return fmt.Errorf("%w: %s", errRefused, hint)
			}
			a, err := show(cmd, p, with((*admin.Client).Dismiss, req), func(a api.DismissAnswer) { p.printDismissed(a, args[0], req.Job, span) })
			if err != nil {
				return err
			}
			return p.explainDismissal(cmd, name, req.Job, hint, a, span)
		},
	}
	f := c.Flags()
	f.StringVar(&silence, "for", "", "also silence new failures and overdue runs for this `time`, such as 2h or 7d")
	f.BoolVar(&req.Retired, "retired", false, "the job will not run again, so jobs --check --within expects no more successes")
	f.Var((*jobName)(&req.Job), "job", "choose only the job with this `name` of lockersh --job")
	f.StringVar(&req.User, "user", "", "choose only the jobs of the user with this `name`")
	return c
}

// dismissWords returns the verb with the options that advice must keep.
func dismissWords(req api.DismissRequest, silence string) string {
	words := "dismiss"
	if silence != "" {
		words += " --for " + explain.Argument(silence)
	}
	if req.Retired {
		words += " --retired"
	}
	if req.User != "" {
		words += " --user " + explain.Argument(req.User)
	}
	return words
}

// spanFlag returns the time in an option, or 0 without the option.
func spanFlag(cmd *cobra.Command, name, text string) (time.Duration, error) {
	if !cmd.Flags().Changed(name) {
		return 0, nil
	}
	span, err := timespan.Parse(text)
	switch {
	case err != nil:
		return 0, fmt.Errorf("--%s: %w", name, err)
	case span < time.Millisecond:
		return 0, fmt.Errorf("--%s needs a time above 0, such as 26h or 7d", name)
	}
	return span, nil
}

func (p *program) printDismissed(a api.DismissAnswer, arg, job string, silence time.Duration) {
	listed := a.Locks[:min(len(a.Locks), maxDismissed)]
	for _, lock := range listed {
		fmt.Fprintf(p.out, "Dismissed: %s\n", plain(lock))
	}
	if a.Count > len(listed) {
		fmt.Fprintf(p.out, "Dismissed %d more, %d in all.\n", a.Count-len(listed), a.Count)
	}
	if silence == 0 {
		return
	}
	whose := "all users"
	if a.User != "" {
		whose = plain(a.User)
	}
	if job != "" {
		whose += " with the name " + plain(job)
	}
	fmt.Fprintf(p.out, "Silenced until %s: the jobs of %s under %s\n", explain.Time(time.Now().Add(silence).UnixMilli()), whose, plain(transport.ToUTF8(arg)))
}

// explainDismissal says what has stayed open, and why nothing has changed.
//
// dismiss exits with status 1 in these cases:
//
//   - No matching job has a result, and the call has no --for.
//   - Another user's job under these locks still needs attention, and the call has no --user.
//   - The only problem is a running job that is IN DOUBT, and the call has no --for.
func (p *program) explainDismissal(cmd *cobra.Command, name pattern, job, hint string, a api.DismissAnswer, silence time.Duration) error {
	if a.OtherUser != "" && !cmd.Flags().Changed("user") {
		return fmt.Errorf("%w: a job of %s stays in trouble, because only that user, administrators, and operators who may break its lock may dismiss it", errRefused, plain(a.OtherUser))
	}
	if a.Count > 0 {
		return nil
	}
	q := admin.JobQuery{Job: job}
	q.Lock, q.Prefix = name.query()
	known, err := ask(cmd.Context(), p, with((*admin.Client).Jobs, q))
	if err != nil {
		return err
	}
	switch {
	case hint != "":
		return fmt.Errorf("%w: %s", errRefused, hint)
	case len(known.Jobs) == 0 && silence > 0:
		fmt.Fprintln(p.errs, "lockctl: no such job has a result so far; lockctl jobs lists the names")
	case len(known.Jobs) == 0:
		p.noteInnerStar(name)
		return fmt.Errorf("%w: no such job has a result: lockctl jobs lists the names, and a prefix needs a * at its end", errRefused)
	case silence == 0 && slices.ContainsFunc(known.Jobs, func(j api.Job) bool { return j.Warning != "" }):
		fmt.Fprintln(p.errs, "lockctl: a warning lasts until its cause or its run has ended; to silence it for a time, add --for")
	case silence == 0 && slices.ContainsFunc(known.Jobs, func(j api.Job) bool { return j.OverdueHost != "" || j.Stuck != "" }):
		return fmt.Errorf("%w: a running job stays in trouble: see lockctl jobs --check, or add --for TIME to silence it", errRefused)
	case silence == 0:
		fmt.Fprintln(p.errs, "lockctl: there was no open failure and no overdue run to dismiss; if a job will not run again, add --retired")
	}
	return nil
}

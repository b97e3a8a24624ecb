package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/transport"
)

// maxUnscheduled is the number of names that unschedule prints.
const maxUnscheduled = 20

func (p *program) unscheduleCommand() *cobra.Command {
	var req api.UnscheduleRequest
	c := &cobra.Command{
		Use:   "unschedule",
		Short: "Forget the runs of --once of a user or a prefix",
		Long: `unschedule makes the cluster forget when jobs with lockersh --once have run. That frees room in their
user's share, and the jobs can run again at once, even within their windows. A lock that is held or
waited for is spared. The history keeps its records. unschedule is for administrators.`,
		Example: `  lockctl unschedule --user ann --prefix import/ --dry-run`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch f := cmd.Flags(); {
			case f.Changed("user") && req.User == "", f.Changed("prefix") && req.Prefix == "":
				return errors.New("the value of an option is empty; is a variable not set?")
			case req.User == "" && req.Prefix == "":
				return errors.New("unschedule needs --user, --prefix, or both")
			}
			req.User, req.Prefix = transport.ToUTF8(req.User), transport.ToUTF8(req.Prefix)
			p.findAdminSocket(cmd, sameCluster)
			a, err := show(cmd, p, with((*admin.Client).Unschedule, req), func(a api.UnscheduleAnswer) { p.printUnscheduled(a, req.DryRun) })
			if err == nil && a.Count == 0 {
				return fmt.Errorf("%w: no such lock has run with --once, or all of them are in use: see lockctl jobs%s", errRefused, starHint(req.Prefix))
			}
			return err
		},
	}
	f := c.Flags()
	f.StringVar(&req.User, "user", "", "choose the locks that the user with this `name` was the first to run with --once")
	f.StringVar(&req.Prefix, "prefix", "", "choose the locks whose names begin with this `text`")
	f.BoolVar(&req.DryRun, "dry-run", false, "only list the locks")
	return c
}

func (p *program) printUnscheduled(a api.UnscheduleAnswer, dryRun bool) {
	verb := "Dropped"
	if dryRun {
		verb = "Would drop"
	}
	listed := a.Locks[:min(len(a.Locks), maxUnscheduled)]
	for _, lock := range listed {
		fmt.Fprintf(p.out, "%s: %s\n", verb, plain(lock))
	}
	if a.Count > len(listed) {
		fmt.Fprintf(p.out, "%s %d more, %d in all.\n", verb, a.Count-len(listed), a.Count)
	}
}

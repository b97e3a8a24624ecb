package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/transport"
)

func (p *program) cancelCommand() *cobra.Command {
	var req api.CancelRequest
	c := &cobra.Command{
		Use:   "cancel LOCK...",
		Short: "Drop the waiters of a lock",
		Long: `cancel drops the requests that wait for the named locks, and ends no hold. A waiting lockersh ends with
status 81, says who has cancelled it, and does not queue again. cancel needs the permissions of break.`,
		Example: `  lockctl cancel gpu --user ann
  lockctl cancel --prefix ci/ --dry-run`,
		RunE: func(cmd *cobra.Command, locks []string) error {
			switch {
			case (len(locks) == 0) == (req.Prefix == ""):
				return errors.New("cancel needs either the names of locks, or --prefix")
			case slices.Contains(locks, ""):
				return errors.New("the name of a lock is empty")
			}
			req.Locks = transport.ListToUTF8(locks)
			for _, text := range []*string{&req.Prefix, &req.User, &req.Host, &req.By} {
				*text = transport.ToUTF8(*text)
			}
			p.actAsOwner()
			p.findAdminSocket(cmd, sameCluster)
			a, err := show(cmd, p, with((*admin.Client).Cancel, req), func(a api.CancelAnswer) { p.printCancelled(a, req.DryRun) })
			if err == nil && len(a.Waiters) == 0 {
				return fmt.Errorf("%w: %s", errRefused, cmp.Or(noPrefix("cancel", locks...), "no such request waits, and cancel ends no running job: see lockctl locks"))
			}
			return err
		},
	}
	f := c.Flags()
	f.StringVar(&req.Prefix, "prefix", "", "choose all locks whose names begin with this `text`")
	f.StringVar(&req.User, "user", "", "drop only the waiters of the user or owner with this `name`")
	f.StringVar(&req.Host, "host", "", "drop only the waiters of the host with this `name`")
	f.StringVar(&req.By, "by", userAtHost(), "`who` cancels; the waiters are told this name")
	f.BoolVar(&req.DryRun, "dry-run", false, "only list the waiters")
	return c
}

func (p *program) printCancelled(a api.CancelAnswer, dryRun bool) {
	verb := "Cancelled"
	if dryRun {
		verb = "Would cancel"
	}
	for _, w := range a.Waiters {
		fmt.Fprintf(p.out, "%s: %s, waiting for %s\n", verb, plain(w.Owner), names(w.Locks))
	}
}

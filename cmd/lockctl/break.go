package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/transport"
)

func (p *program) breakCommand() *cobra.Command {
	var fence uint64
	var by string
	var now bool
	c := &cobra.Command{
		Use:   "break LOCK...",
		Short: "End the current hold of a lock",
		Long: `break ends the current holds of the named locks, and returns when they have ended. The
next waiters get the locks. A lockersh first gets time to end its job. Other holders lose
the lock at once, and their jobs may still run. With --fence, only the hold with this
fence is broken, so that you cannot break a later hold by mistake.`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, locks []string) error {
			body := api.BreakRequest{Locks: transport.ListToUTF8(locks), By: transport.ToUTF8(by)}
			if cmd.Flags().Changed("fence") {
				if fence == 0 {
					return errors.New("--fence 0: fences begin at 1")
				}
				body.Fence = fence
			}
			p.findAdminSocket(cmd, sameCluster)
			method := (*admin.Client).Break
			if now {
				method = (*admin.Client).BreakNow
			}
			a, err := show(cmd, p, with(method, body), func(v api.BreakAnswer) {
				if len(v.Locks) > 0 {
					fmt.Fprintf(p.out, "Broken: %s, held by %s\n", names(v.Locks), names(v.Owners))
				}
			})
			if err == nil && len(a.Locks) == 0 {
				err = fmt.Errorf("%w: %s is not held", errRefused, names(locks))
			}
			return err
		},
	}
	c.Flags().Uint64Var(&fence, "fence", 0, "break only the hold with this fence `number`")
	c.Flags().StringVar(&by, "by", userAtHost(), "`who` breaks the hold; the owner of the hold is told this name")
	c.Flags().BoolVar(&now, "now", false, "free the locks at once, even if their jobs still run")
	return c
}

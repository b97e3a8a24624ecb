package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/account"
	"github.com/lockerd/lockerd/internal/explain"
)

// oneLock checks the arguments of a command that takes the name of a lock.
func oneLock(cmd *cobra.Command, args []string) error {
	if len(args) != 1 || args[0] == "" {
		return errors.New(cmd.Name() + " takes the name of one lock")
	}
	return nil
}

func whyOf(lock, user string) question[api.Why] {
	return func(c *admin.Client, ctx context.Context) (api.Why, error) { return c.Why(ctx, lock, user) }
}

// knownOr fails with a complaint, unless that is empty or the cluster knows the lock.
func knownOr(complaint string, q question[api.Why]) question[api.Why] {
	return func(c *admin.Client, ctx context.Context) (api.Why, error) {
		why, err := q(c, ctx)
		if err == nil && complaint != "" && why.Holds+why.Queue+len(why.Runs) == 0 && why.Slots == 0 {
			err = errors.New(complaint)
		}
		return why, err
	}
}

func (p *program) whyCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "why LOCK",
		Short: "Say who holds a lock, how long that usually takes, and who waits",
		Args:  oneLock,
		RunE: func(cmd *cobra.Command, args []string) error {
			p.findAdminSocket(cmd, sameNode) // only administrators see the arguments of a holder's command
			user := "_" + account.Word()     // a default owner name ends like this: see client.DefaultUser
			_, err := show(cmd, p, knownOr(noPrefix("why", args...), whyOf(args[0], user)), func(why api.Why) {
				for _, line := range explain.Lines(why, func(owner string) bool { return isYours(owner, user) }) {
					fmt.Fprintln(p.out, line)
				}
				p.printQueue(why)
			})
			return err
		},
	}
}

// isYours reports whether an owner is the caller, whose default names end with suffix. A person is the
// same on all hosts, but each host has its own root.
func isYours(owner, suffix string) bool {
	return strings.HasSuffix(owner, suffix) && (suffix != "_root" || strings.HasPrefix(owner, client.FQDN()+"_"))
}

func (p *program) printQueue(why api.Why) {
	if why.Queue == 0 {
		fmt.Fprintln(p.out, "nobody waits")
		return
	}
	w := p.columns()
	fmt.Fprintln(p.out)
	fmt.Fprintln(w, "PLACE\tOWNER\tMODE\tPRIORITY\tWAITED")
	for _, v := range why.Waiters {
		note := ""
		if v.Displaces {
			note = "\tholders give way"
		}
		if v.Away {
			note = "\tpassed over"
		}
		fmt.Fprintf(w, "%d\t%s\t%s\t%d\t%s%s\n", v.Place, plain(v.Owner), explain.Wish(v), v.Priority, duration(v.Waited), note+reasonCell(v.Reason))
	}
	w.Flush()
	if more := why.Queue - len(why.Waiters); more > 0 {
		fmt.Fprintf(p.out, "and %d more: see lockctl locks\n", more)
	}
}

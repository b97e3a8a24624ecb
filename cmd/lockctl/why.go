package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/settings/explain"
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
		if err == nil && complaint != "" && !isKnown(why) {
			err = errors.New(complaint)
		}
		return why, err
	}
}

func isKnown(why api.Why) bool { return why.Holds+why.Queue+len(why.Runs) > 0 || why.Slots > 0 }

// In lockctl why, the line "your place" covers all waiters whose owner name ends with _$USER. For root, only the waiters of
// this host count.
func (p *program) whyCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "why LOCK",
		Short: "Say who holds a lock, how long that usually takes, and who waits",
		Args:  oneLock,
		RunE: func(cmd *cobra.Command, args []string) error {
			p.findAdminSocket(cmd, sameNode) // only administrators see the arguments of a holder's command
			user := "_" + account.Word()     // a default owner name ends like this: see locker.DefaultUser
			why, err := show(cmd, p, knownOr(noPrefix("why", args...), whyOf(args[0], user)), func(whole api.Why) {
				p.printWhyWithParts(whole, p.whyOfParts(cmd.Context(), args[0], user), user)
			})
			if err != nil || p.json || why.Holds > 0 {
				return err
			}
			if hint := p.fileLockHint(cmd.Context(), args[0]); hint != "" {
				fmt.Fprintln(p.errs, "lockctl:", hint)
			}
			return nil
		},
	}
}

// maxParts is how many names of a list lockctl why describes.
const maxParts = 32

// whyOfParts describes the locks that a name with colons means for lockersh --lock. It reports and leaves
// out those that the cluster does not show us.
//
// For example, lockctl why deploy:prod describes the locks deploy and prod. With --json, it describes only the single lock
// named deploy:prod.
func (p *program) whyOfParts(ctx context.Context, name, user string) (parts []api.Why) {
	var asked []string
	for part := range strings.SplitSeq(name, ":") {
		isNew := part != "" && part != name && !slices.Contains(asked, part)
		if !isNew || len(asked) == maxParts {
			continue
		}
		asked = append(asked, part)
		why, err := ask(ctx, p, whyOf(part, user))
		if err != nil {
			fmt.Fprintf(p.errs, "lockctl: cannot describe the lock %s: %v\n", plain(part), err)
			continue
		}
		parts = append(parts, why)
	}
	return parts
}

// printWhyWithParts prints the lock with the whole name, the locks between its colons, or both.
func (p *program) printWhyWithParts(whole api.Why, parts []api.Why, user string) {
	if isKnown(whole) || len(parts) == 0 {
		p.printWhy(whole, user)
		if !slices.ContainsFunc(parts, func(part api.Why) bool { return part.Holds+part.Queue > 0 }) {
			return
		}
		fmt.Fprintln(p.out)
	}
	fmt.Fprintf(p.out, "%s is one lock only with lockersh --name; with --lock, it names these locks:\n", plain(whole.Lock))
	for _, part := range parts {
		fmt.Fprintln(p.out)
		p.printWhy(part, user)
	}
}

func (p *program) printWhy(why api.Why, user string) {
	for _, line := range explain.LinesWithFates(why, func(owner string) bool { return isYours(owner, user) }) {
		fmt.Fprintln(p.out, line)
	}
	p.printQueue(why)
}

// isYours reports whether an owner is the caller, whose default names end with suffix. A person is the
// same on all hosts, but each host has its own root.
func isYours(owner, suffix string) bool {
	return strings.HasSuffix(owner, suffix) && (suffix != "_root" || strings.HasPrefix(owner, locker.FQDN()+"_"))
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
		place, note := fmt.Sprint(v.Place), ""
		if v.Deferred {
			place = "-"
		}
		if reason := explain.WaitReason(v); reason != "" {
			note = "\t" + reason
		}
		if job := explain.WithJob("", v.Job, why.Lock); job != "" {
			note += "\t" + plain(job)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s%s\n", place, plain(v.Owner), explain.Wish(v), v.Priority, duration(v.Waited), note+reasonCell(v.Reason))
	}
	w.Flush()
	if more := why.Queue - len(why.Waiters); more > 0 {
		fmt.Fprintf(p.out, "and %d more: see lockctl locks\n", more)
	}
}

package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/explain"
	"github.com/lockerd/lockerd/transport"
)

func (p *program) usageCommand() *cobra.Command {
	var when period
	c := &cobra.Command{
		Use:   "usage LOCK",
		Short: "Sum up the use of a lock or a pool, its users, and their waits",
		Long:  "usage sums up the history of one lock, to show whether a pool needs more slots.\n\n" + timesHelp,
		Args:  oneLock,
		RunE: func(cmd *cobra.Command, args []string) error {
			since, until, err := when.read()
			if err != nil {
				return err
			}
			p.findAdminSocket(cmd, sameNode) // a lock rule may hide the lock, but not at the admin socket
			_, err = show(cmd, p, func(c *admin.Client, ctx context.Context) (api.Usage, error) {
				return c.Usage(ctx, transport.ToUTF8(args[0]), since, until)
			}, p.printUsage)
			return err
		},
	}
	when.declare(c, "7d")
	return c
}

func (p *program) printUsage(u api.Usage) {
	if u.Stale {
		fmt.Fprintln(p.errs, staleNote)
	}
	known := max(u.Until-u.Since-u.Missing, 1)
	share := func(part, whole int64) string {
		return fmt.Sprintf("%.1f %%", 100*float64(part)/float64(max(whole, 1)))
	}
	line := func(label, format string, args ...any) {
		fmt.Fprintf(p.out, "%-8s%s\n", label, fmt.Sprintf(format, args...))
	}
	fmt.Fprintf(p.out, "%s from %s to %s\n", plain(u.Lock), explain.Time(u.Since), explain.Time(u.Until))
	if u.Gaps > 0 {
		line("gaps", "%s of this time are left out, and holds that ended in a gap are not counted: see lockctl history", duration(u.Missing))
	}
	if u.Holds+u.GaveUp+u.Waiting == 0 {
		if fmt.Fprintln(p.out, "No use is known in this time."); strings.HasSuffix(u.Lock, "*") {
			fmt.Fprintln(p.errs, "lockctl: usage takes the whole name of one lock; lockctl history takes a prefix")
		}
		return
	}
	of := ""
	if u.Slots > 0 {
		of = fmt.Sprint(" of ", u.Slots)
	}
	line("in use", "%s of the time; on average %.1f%s", share(u.InUse, known), float64(u.Held)/float64(known), of)
	if u.Slots > 0 && u.Peak > int(u.Slots) {
		of = " (the count has been lowered since)"
	}
	line("peak", "%d%s, for %s of the time", u.Peak, of, share(u.AtPeak, known))
	line("holds", "%d, of which %d failed", u.Holds, u.Failed)
	median := ""
	if u.Waits > 0 {
		median = ", with a median of " + duration(u.MedianWait)
	}
	line("waits", "%d granted%s; %d got no lock; %d waiting now", u.Waits, median, u.GaveUp, u.Waiting)
	line("longest", "wait %s", duration(u.LongestWait))
	if len(u.Users) == 0 {
		return
	}
	var listed int64 // unlike u.Held, it includes the time in gaps
	for _, v := range u.Users {
		listed += v.Held
	}
	w := p.columns()
	fmt.Fprintln(p.out)
	fmt.Fprintln(w, "USER\tHOLDS\tHELD\tSHARE")
	for _, v := range u.Users {
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\n", plain(v.User), v.Holds, duration(v.Held), share(v.Held, max(u.Held, listed)))
	}
	w.Flush()
}

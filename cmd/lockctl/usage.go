package main

import (
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

func (p *program) usageCommand() *cobra.Command {
	var when period
	var exact string
	var asCSV bool
	c := &cobra.Command{
		Use:   "usage LOCK|'PREFIX*'",
		Short: "Sum up the use of locks or pools, their users, and their waits",
		Long: `usage sums up the history of a lock, to show whether a pool needs more slots, and on which slots
jobs fail. With a prefix, it prints a line for each used lock and each pool.

` + timesHelp,
		Example: `  lockctl usage matlab --since monday
  lockctl usage 'licence/*' --since 30d --csv >licences.csv`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if exact != "" {
				args = append(args, exact)
			}
			since, until, err := when.read()
			switch {
			case err != nil:
				return err
			case len(args) != 1 || args[0] == "":
				return errors.New("usage takes the name of one lock, or 'PREFIX*' in quotes")
			case asCSV && p.json:
				return errors.New("give either --csv or --json")
			}
			p.findAdminSocket(cmd, sameNode) // a lock rule may hide the lock, but not at the admin socket
			name := parsePattern(args[0])
			if exact != "" {
				name = pattern{text: transport.ToUTF8(exact)}
			}
			list, err := show(cmd, p, usageOf(name, since, until), func(list []api.Usage) {
				switch {
				case asCSV:
					p.usageCSV(list)
				case name.isPrefix:
					p.usageTable(list)
				default:
					p.printUsage(list[0])
					p.printSlotUsage(list[0])
				}
			})
			if len(list) > 0 && list[0].Stale {
				fmt.Fprintln(p.errs, staleNote)
			}
			if err == nil && !slices.ContainsFunc(list, explain.WasUsed) {
				lock, _ := name.query()
				p.noteJobName(cmd.Context(), lock, "usage")
				p.noteInnerStar(name)
				p.noteEmptyPeriod(since, until)
			}
			if len(list) > 0 && list[0].Since == list[0].Until {
				fmt.Fprintln(p.errs, "lockctl: the history begins after this period")
			}
			return err
		},
	}
	when.declare(c, "7d")
	c.Flags().StringVar(&exact, "lock", "", "sum up the lock with exactly this `name`, even if it ends in *")
	c.Flags().BoolVar(&asCSV, "csv", false, "print CSV, for spreadsheets")
	return c
}

func usageOf(name pattern, since, until time.Time) question[[]api.Usage] {
	return func(c *admin.Client, ctx context.Context) ([]api.Usage, error) {
		if name.isPrefix {
			return c.Usages(ctx, name.text, since, until)
		}
		u, err := c.Usage(ctx, name.text, since, until)
		return []api.Usage{u}, err
	}
}

const (
	noUse    = "No use is known in this time."
	gapsNote = "%s of this time are left out, and holds that ended in a gap are not counted: see lockctl history"
)

func (p *program) usageTable(list []api.Usage) {
	if len(list) == 0 {
		fmt.Fprintln(p.out, noUse)
		return
	}
	fmt.Fprintf(p.out, "From %s to %s\n", explain.Time(list[0].Since), explain.Time(list[0].Until))
	if list[0].Gaps > 0 {
		fmt.Fprintf(p.out, gapsNote+"\n", duration(list[0].Missing))
	}
	w := p.columns()
	fmt.Fprintln(w, "LOCK\tSLOTS\tIN USE\tAVERAGE\tPEAK\tHOLDS\tFAILED\tWAITS\tLONGEST WAIT")
	for _, u := range list {
		fmt.Fprintf(w, "%s\t%s\t%.1f %%\t%.1f\t%d\t%d\t%d\t%d\t%s\n", plain(u.Lock), orDash(slotCount(u)),
			100*explain.PerPeriod(u, u.InUse), explain.PerPeriod(u, u.Held), u.Peak, u.Holds, u.Failed, u.Waits+u.GaveUp+u.Waiting, duration(u.LongestWait))
	}
	w.Flush()
}

func (p *program) usageCSV(list []api.Usage) {
	rows := [][]string{strings.Fields(`lock since until slots in_use_percent average peak in_use_seconds held_seconds at_peak_seconds
		holds failed waits gave_up waiting median_wait_seconds longest_wait_seconds gaps missing_seconds`)}
	for _, u := range list {
		rows = append(rows, []string{
			textCell(plain(u.Lock)), time.UnixMilli(u.Since).Format(timeCell), time.UnixMilli(u.Until).Format(timeCell), slotCount(u),
			fmt.Sprintf("%.1f", 100*explain.PerPeriod(u, u.InUse)), fmt.Sprintf("%.3f", explain.PerPeriod(u, u.Held)), fmt.Sprint(u.Peak),
			secondsCell(u.InUse), secondsCell(u.Held), secondsCell(u.AtPeak),
			fmt.Sprint(u.Holds), fmt.Sprint(u.Failed), fmt.Sprint(u.Waits), fmt.Sprint(u.GaveUp), fmt.Sprint(u.Waiting),
			secondsCell(u.MedianWait), secondsCell(u.LongestWait), fmt.Sprint(u.Gaps), secondsCell(u.Missing),
		})
	}
	_ = csv.NewWriter(p.out).WriteAll(rows) // p.out keeps the error
}

func slotCount(u api.Usage) string {
	if u.Slots == 0 {
		return ""
	}
	return fmt.Sprint(u.Slots)
}

func (p *program) printUsage(u api.Usage) {
	line := func(label, format string, args ...any) {
		fmt.Fprintf(p.out, "%-8s%s\n", label, fmt.Sprintf(format, args...))
	}
	fmt.Fprintf(p.out, "%s from %s to %s\n", plain(u.Lock), explain.Time(u.Since), explain.Time(u.Until))
	if u.Gaps > 0 {
		line("gaps", gapsNote, duration(u.Missing))
	}
	if !explain.WasUsed(u) {
		fmt.Fprintln(p.out, noUse)
		return
	}
	of := ""
	if u.Slots > 0 {
		of = fmt.Sprint(" of ", u.Slots)
	}
	line("in use", "%.1f %% of the time; on average %.1f%s", 100*explain.PerPeriod(u, u.InUse), explain.PerPeriod(u, u.Held), of)
	if u.Slots > 0 && u.Peak > int(u.Slots) {
		of = " (the count has been lowered since)"
	}
	line("peak", "%d%s, for %.1f %% of the time", u.Peak, of, 100*explain.PerPeriod(u, u.AtPeak))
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
	w := p.columns()
	fmt.Fprintln(p.out)
	fmt.Fprintln(w, "USER\tHOLDS\tHELD\tSHARE")
	for _, v := range u.Users {
		fmt.Fprintf(w, "%s\t%d\t%s\t%.1f %%\n", plain(v.User), v.Holds, duration(v.Held), 100*explain.UserShare(u, v))
	}
	w.Flush()
}

func (p *program) printSlotUsage(u api.Usage) {
	if len(u.BySlot) == 0 {
		return
	}
	w := p.columns()
	fmt.Fprintln(p.out)
	fmt.Fprintln(w, "SLOT\tRUNS\tFAILED\tSTOPPED")
	for _, v := range u.BySlot {
		stopped := "-"
		if v.Stopped {
			stopped = "yes"
		}
		fmt.Fprintf(w, "%d\t%d\t%d\t%s\n", v.Slot, v.Runs, v.Failed, stopped)
	}
	w.Flush()
	if u.MoreSlots > 0 {
		fmt.Fprintf(p.out, "The slots with the fewest failures are left out: %d.\n", u.MoreSlots)
	}
}

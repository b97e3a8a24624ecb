package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/spf13/cobra"
)

func (p *program) watchCommand() *cobra.Command {
	var lock string
	c := &cobra.Command{
		Use:   "watch",
		Short: "Print events as they happen",
		Long: `watch prints one line for each new event, until it is interrupted. Events include grants, waits and
releases of locks, and freezes and thaws of orders. With --json, each line is a JSON object.
The event released has the exit status, and says whether the run has failed.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			p.noteNoPrefix("watch", lock)
			p.findAdminSocket(cmd, sameNode) // the admin socket also shows the locks that lock rules hide
			if err := p.watch(cmd.Context(), lock); cmd.Context().Err() == nil {
				return err
			}
			return nil // interrupted, which is how a user ends a watch
		},
	}
	c.Flags().StringVar(&lock, "lock", "", "print only events of the lock `name`")
	return c
}

func (p *program) watch(ctx context.Context, lock string) error {
	events, err := ask(ctx, p, with((*admin.Client).Watch, lock))
	if err != nil {
		return err
	}
	defer events.Close()
	for {
		e, err := events.Next()
		if err == nil {
			err = p.printEvent(e, events.JSON())
		}
		if err != nil {
			return err
		}
	}
}

func (p *program) printEvent(e api.Event, line []byte) error {
	if p.json {
		_, err := fmt.Fprintf(p.out, "%s\n", getopt.EscapeJSON(line))
		return err
	}
	now := time.Now().Format("15:04:05.000")
	if e.Order != 0 {
		text := fmt.Sprintf("%s  %-14s  order %d  %s on %s  by %s", now, plain(e.Kind), e.Order, plain(e.Action), names(e.Nodes), plain(e.By))
		if e.Reason != "" {
			text += "  (" + plain(cmp.Or(e.ReasonText, e.Reason)) + ")"
		}
		_, err := fmt.Fprintln(p.out, text)
		return err
	}
	text := fmt.Sprintf("%s  %-10s  %s  %s", now, plain(e.Kind), names(e.Locks), plain(e.Owner))
	if e.Fence != 0 {
		text += fmt.Sprintf("  fence %d", e.Fence)
	}
	if len(e.Numbers) > 0 {
		text += "  " + explain.Slots(e.Numbers, e.Takes, len(e.Locks))
	} else if e.Mode != "exclusive" && e.Mode != "" {
		text += "  " + plain(e.Mode)
	}
	if e.Kind == "suspended" {
		text += "  (by " + plain(e.By) + ", job in " + orDash(e.Context) + ")"
	}
	if e.Cause != "" {
		text += "  (" + plain(e.Cause)
		if e.By != "" {
			text += " by " + plain(e.By)
		}
		text += ")"
	}
	if e.Status != nil {
		text += fmt.Sprint("  exit ", *e.Status)
	}
	_, err := fmt.Fprintln(p.out, text)
	return err
}

package main

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/transport"
)

// This file has lockctl slots --elsewhere.

const elsewhereExample = "lockctl slots licence --elsewhere 3 --for 5m"

type elsewhereFlags struct {
	slots string // a script has computed it, so it may be empty or padded
	due   time.Duration
}

func (f *elsewhereFlags) define(c *cobra.Command) {
	c.Flags().StringVar(&f.slots, "elsewhere", "", "report that this `number` of slots is in use outside the cluster")
	c.Flags().Var((*getopt.Seconds)(&f.due), "for", "with --elsewhere, the `time` within which the next report is due; --elsewhere 0 --for 0 ends the reports")
}

func (p *program) reportElsewhere(cmd *cobra.Command, lock string, f elsewhereFlags) error {
	n, err := strconv.ParseUint(strings.TrimSpace(f.slots), 10, 32)
	switch {
	case !cmd.Flags().Changed("elsewhere") || !cmd.Flags().Changed("for"):
		return errors.New("--elsewhere and --for need each other, as in " + elsewhereExample)
	case err != nil || n > schema.MaxSlots:
		return fmt.Errorf("--elsewhere needs a whole number from 0 to %d, not %q; the last report stays", schema.MaxSlots, transport.Excerpt(f.slots))
	case f.due < time.Second && (f.due != 0 || n != 0):
		return errors.New("--for must be at least a second; only --elsewhere 0 --for 0 ends the reports")
	case parsePattern(lock).isPrefix:
		return errors.New("a report belongs to one lock, so the name cannot end in *")
	}
	req := api.ElsewhereRequest{Lock: transport.ToUTF8(lock), Slots: new(uint32(n)), For: uint64(f.due.Milliseconds())}
	p.findAdminSocket(cmd, sameCluster)
	_, err = show(cmd, p, with((*admin.Client).ReportElsewhere, req), func(pool api.Pool) { p.printCount(api.SlotsAnswer{Pool: pool}) })
	return err
}

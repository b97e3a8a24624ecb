package main

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cmd/lockctl/internal/shutdown"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

func (p *program) beforeShutdownCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "before-shutdown",
		Short: "At a shutdown of this host, wait until its jobs have freed their locks",
		Long: `lockerd.service runs this command before it stops the node. Unless systemd is shutting the host
down, the command does nothing.

It waits up to 100 s until no process of this host holds a lock or waits for one. Some units, such
as cron, stop without ending their jobs. If such a job uses a lock, the remaining processes of its
unit get SIGTERM, and SIGKILL after 90 s.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !shutdown.UnderWay(cmd.Context()) {
				return nil
			}
			if _, err := os.Stat(p.admin); err == nil && p.addr == "" {
				p.socket = p.admin
			}
			p.findAdminSocket(cmd, sameNode)
			if err := shutdown.AwaitJobs(cmd.Context(), p.lockUsersHere, p.errs); err != nil {
				return fmt.Errorf("%w: %w; locks of this host may stay held until its next boot", errNoAnswer, err)
			}
			return nil
		},
	}
}

// lockUsersHere lists the processes of this host whose end frees a lock or a place in a queue.
func (p *program) lockUsersHere(ctx context.Context) (pids []int, err error) {
	short, _ := os.Hostname()
	full := locker.FQDN()
	add := func(host string, pid int32) {
		if pid > 0 && (host == full || host == short) {
			pids = append(pids, int(pid))
		}
	}
	t, err := ask(ctx, p, with((*admin.Client).LocksOn, transport.ToUTF8(full)))
	for _, h := range t.Holds {
		if h.Autounlock && h.Suspended == nil {
			add(h.Host, h.PID)
		}
	}
	for _, w := range t.Waiters {
		add(w.Host, w.PID)
	}
	return pids, err
}

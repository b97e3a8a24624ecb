package main

import (
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/spf13/cobra"
)

func (p *program) transferCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "transfer [NODE]",
		Short: "Make another server the leader",
		Long: `transfer makes the server NODE the leader. NODE is a name, an id or the address of a peer
port, as lockctl status --json shows them. Without NODE, the leader chooses the server with the
longest log. transfer returns when the new leader serves. Clients see only a short delay.`,
		Example: `  lockctl transfer
  lockctl transfer lock2`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			to := ""
			if len(args) > 0 {
				if to = args[0]; to == "" {
					return errors.New("the name of the server is empty")
				}
			}
			p.findAdminSocket(cmd, sameCluster)
			_, err := show(cmd, p, with((*admin.Client).Transfer, api.TransferRequest{To: to}),
				func(v api.TransferAnswer) { fmt.Fprintf(p.out, "Leader: %s\n", plain(v.Leader)) })
			return err
		},
	}
}

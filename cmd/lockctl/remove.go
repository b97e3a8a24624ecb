package main

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/spf13/cobra"
)

func (p *program) removeCommand() *cobra.Command {
	var force bool
	c := &cobra.Command{
		Use:   "remove NODE",
		Short: "Remove a server from the cluster permanently",
		Long: `remove removes the server NODE from the cluster. NODE is a name, an id or the address of a
peer port, as lockctl status --json shows them. The server need not run. If it is the leader,
another server takes over first. The removed server exits when it learns of its removal, and
cannot start with its old data again. After its data is deleted, it can join as a new server.
Holds and queues do not change.

The removal is refused if too few of the remaining servers are connected: without a majority
of them, no lock is granted or released.`,
		Example: `  lockctl remove lock3
  lockctl remove 6f0c2e9d41b85a7730c19e52d4f8ab60   # if two servers are called lock3`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if args[0] == "" {
				return errors.New("the name of the server is empty")
			}
			p.findAdminSocket(cmd, sameCluster)
			_, err := show(cmd, p, with((*admin.Client).Remove, api.RemoveRequest{Node: args[0], Force: force}), func(v api.RemovedServer) {
				fmt.Fprintf(p.out, "Removed: %s (%s), id %s\n", plain(cmp.Or(v.Name, v.ID)), plain(v.Addr), plain(v.ID))
			})
			return err
		},
	}
	c.Flags().BoolVar(&force, "force", false, "remove it even if too few of the others have caught up")
	return c
}

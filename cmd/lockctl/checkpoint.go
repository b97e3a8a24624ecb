package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/checkpoint/executor"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

func (p *program) checkpointCommand() *cobra.Command {
	var node string
	within := workTime{getopt.Seconds(defaultWork)}
	var s executor.CheckpointSpec
	var run, stop, kill bool
	c := &cobra.Command{
		Use:   "checkpoint (--lock NAME|--node NODE --pid PID) --file FILE",
		Short: "Write a job on a node to a file",
		Long: `checkpoint writes a job, which is a process with all its descendants, to a file on a node.
Name a lock that it holds with --lock, or give its --node and --pid. The job keeps running
afterwards, unless --stop or --kill is given.

With --suspend the job is killed, and the cluster keeps its lock for it. No other process can
get the lock until lockctl restart has started the job again, on this node or another one, or
until lockctl break frees the lock. If the job was the command of a lockersh, that lockersh
ends with status 79. The cluster can keep only one hold for a job, so it refuses a job that has
several holds. One hold may cover several locks (lockersh --all).

--suspend and --kill refuse a job of lockersh that has a worker or daemon whose parent has ended.
Such a process cannot be saved, and its work would be lost.

If the checkpoint is refused or fails, the job keeps running. The node must run with --executors
checkpoint, and needs CRIU. docs/reference/checkpoint.md says what can be saved. To save the command of a
lockersh, start that lockersh with --checkpointable.`,
		Example: `  lockctl checkpoint --node n1 --pid 4711 --file /var/jobs/render.ckpt
  lockctl checkpoint --lock render --suspend --file /shared/render.ckpt
  lockctl restart --node n2 --file /shared/render.ckpt`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			given := cmd.Flags().Changed
			if given("pid") == given("lock") {
				return errors.New("give either --pid or --lock")
			}
			switch {
			case given("pid") && s.PID <= 1:
				return fmt.Errorf("--pid %d: process numbers that can be saved begin at 2", s.PID)
			case run && (stop || kill || s.Suspend), stop && (kill || s.Suspend):
				return errors.New("--run, --stop and --kill exclude each other; with --suspend, the job is always killed")
			}
			switch {
			case stop:
				s.After = "stop"
			case kill:
				s.After = "kill"
			}
			return p.runOnNode(cmd, node, s.Lock, executor.ActionCheckpoint, s.File, s, &within)
		},
	}
	f := c.Flags()
	f.SortFlags = false
	f.StringVar(&node, "node", "", "the `node` on which the job runs, as lockctl members names it (default with --lock: the node of the holder)")
	f.IntVar(&s.PID, "pid", 0, "the `process` to save, with all its descendants")
	f.StringVar(&s.Lock, "lock", "", "save the process that holds the lock of this `name`")
	f.StringVar(&s.File, "file", "", "absolute path of the `file` on the node; an existing file is replaced, but with --suspend the file must be new")
	f.BoolVar(&s.Suspend, "suspend", false, "kill the job, and keep its lock for it")
	f.BoolVar(&run, "run", false, "keep the job running (default)")
	f.BoolVar(&stop, "stop", false, "leave the job stopped")
	f.BoolVar(&kill, "kill", false, "kill the job")
	f.BoolVar(&s.Zstd, "zstd", false, "compress the file")
	f.Var(&within, "timeout", "give up after this time. The job then normally keeps running, and there is no file; with --suspend, lockctl locks shows whether the job was suspended at the last moment")
	return c
}

func (p *program) restartCommand() *cobra.Command {
	var node string
	within := workTime{getopt.Seconds(defaultWork)}
	var s executor.RestartSpec
	var relocations []string
	c := &cobra.Command{
		Use:   "restart --node NODE --file FILE",
		Short: "Restart a job on a node from its checkpoint file",
		Long: `restart starts a job again from a file on a node. If its lock was suspended, the job gets it
back, with a new fence, before it runs. The lock ends with the job's eldest process. If the
restart fails before the job runs, the lock stays suspended.

The restart is refused
- if the job already runs, because it was restarted before
- if the lock was broken
- if the cluster does not know whether the old job has ended, because its node was killed

A job that had a lock, but was saved without --suspend, can only be restarted with cr_restart
on its host.

The job continues in the background. The node must run with --executors checkpoint, and
needs CRIU.`,
		Example: `  lockctl restart --node n2 --file /shared/render.ckpt
  lockctl restart --node n2 --file /shared/render.ckpt --relocate /srv/a=/srv/b`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if len(relocations) > checkpoint.MaxRelocations {
				return fmt.Errorf("--relocate is given %d times, but at most %d are possible", len(relocations), checkpoint.MaxRelocations)
			}
			for _, text := range relocations {
				r, err := checkpoint.ParseRelocation(text)
				if err != nil {
					return fmt.Errorf("--relocate: %w", err)
				}
				s.Relocations = append(s.Relocations, r)
			}
			return p.runOnNode(cmd, node, "", executor.ActionRestart, s.File, s, &within)
		},
	}
	f := c.Flags()
	f.SortFlags = false
	f.StringVar(&node, "node", "", "the `node` to restart on, as lockctl members names it")
	f.StringVar(&s.File, "file", "", "absolute path of the `file` on that node")
	f.StringVar(&s.Lock, "lock", "", "restart the job only if its lock has this `name`")
	f.BoolVar(&s.NewPIDs, "no-restore-pid", false, "restart the job in a new pid namespace: outside, its processes have new numbers")
	f.BoolVar(&s.Trust, "trust", false, "accept a file that users other than root could have written; such a user could then run any code as root")
	f.Var(&within, "timeout", "give up after this time. The lock then normally stays suspended; lockctl locks shows whether the job started at the last moment")
	f.StringArrayVar(&relocations, "relocate", nil, "look for the job's files below NEW instead of OLD: `OLD=NEW`; may be repeated")
	return c
}

// runOnNode orders a checkpoint or a restart on one node, and returns when that is done.
// Without a node, the order goes to the node of the holder of lock.
func (p *program) runOnNode(cmd *cobra.Command, node, lock, action, file string, spec any, within *workTime) error {
	switch {
	case node == "" && lock == "":
		return errors.New("give the node with --node")
	case file == "":
		return errors.New("give the file with --file")
	case !filepath.IsAbs(file) || filepath.Clean(file) != file:
		return fmt.Errorf("--file %s: the file is on the node: give its absolute path, without ., .. and //", plain(file))
	}
	if err := p.useAdminSocket(cmd); err != nil {
		return err
	}
	text, err := json.Marshal(spec)
	if err != nil {
		return err
	}
	if node == "" {
		node, err = p.holderNode(cmd.Context(), lock)
		if err != nil {
			return err
		}
	}
	req := api.OrderRequest{
		Action: action, Spec: text, Nodes: []string{node}, TimeoutMS: -1, WithinMS: uint64(within.milliseconds()), Attached: true,
	}
	return p.runOrder(cmd.Context(), req, func(ctx context.Context, _ *orderStream, id uint64) error {
		// The work is done. If the order cannot be closed now, that is only worth a warning.
		if err := p.endOrder(ctx, id); err != nil {
			fmt.Fprintf(p.errs, "lockctl: order %d has succeeded, but it cannot be closed, and stays listed for a while: %v\n", id, err)
		}
		return nil
	})
}

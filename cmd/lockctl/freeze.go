package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/internal/freezing"
	"github.com/lockerd/lockerd/freezer"
)

// freezeOptions contains the options that freeze and fsfreeze share.
type freezeOptions struct {
	nodes   []string
	all     bool
	timeout freezeTime
	lock    string
	verbose bool
	dryRun  bool
	mounts  []string // of fsfreeze
}

func (f *freezeOptions) flags(c *cobra.Command) {
	c.Flags().StringSliceVar(&f.nodes, "node", nil, "the `nodes` to freeze on, as lockctl members names them")
	c.Flags().BoolVar(&f.all, "all-nodes", false, "on every node")
	c.Flags().Var(&f.timeout, "timeout", "thaw after this time at the latest; at most 365 days; 0 means 60 seconds, and a negative number means no timeout")
	c.Flags().StringVar(&f.lock, "lock", "", "take the lock of this `name` first, and hold it until the thaw")
	c.Flags().BoolVar(&f.verbose, "verbose", false, "print afterwards what was frozen, and how long it took to freeze it")
	c.Flags().BoolVar(&f.dryRun, "dry-run", false, "print what would be frozen on each node, and freeze nothing")
	c.Flags().SortFlags = false
}

// splitAtDash returns the arguments before and after --.
func splitAtDash(cmd *cobra.Command, args []string) (before, command []string, err error) {
	n := cmd.ArgsLenAtDash()
	if n < 0 {
		return args, nil, nil
	}
	if before, command = args[:n], args[n:]; len(command) == 0 || command[0] == "" {
		return nil, nil, errors.New("no command after --")
	}
	return before, command, nil
}

const freezeAbout = `
With a COMMAND, the freeze lasts until the command has ended. lockctl then ends with the
command's exit status. If lockctl is killed, the nodes thaw. Without a COMMAND, lockctl prints
the number of the order when everything is frozen, and ends. The freeze then lasts until a
thaw with this number, or until --timeout.

Either all the nodes freeze, or none. All nodes thaw when one of them fails or is disconnected,
or when --timeout has passed. If the command still runs then, lockctl ends it, and exits with
76. Only administrators may freeze. The nodes must run with --executors.`

func (p *program) freezeCommand() *cobra.Command {
	var f freezeOptions
	var pids, trees, sessions []int
	var cgroups []string
	var machine, partial bool
	c := &cobra.Command{
		Use:   "freeze --node NODE[,NODE...]|--all-nodes TARGET... [-- COMMAND...]",
		Short: "Freeze processes on several nodes at the same time",
		Long: `freeze stops processes on nodes of the cluster until they are thawed. The targets are the
same on each node.
` + freezeAbout,
		Example: `  lockctl freeze --node n3 --tree 4711 -- ssh n3 gcore 4711
  lockctl freeze --node n1,n2 --cgroup /sys/fs/cgroup/batch --timeout 300
  lockctl freeze --all-nodes --cgroup /sys/fs/cgroup/batch --lock maintenance -- ./rotate-keys`,
		RunE: func(cmd *cobra.Command, args []string) error {
			before, command, err := splitAtDash(cmd, args)
			if err != nil {
				return err
			}
			if len(before) > 0 {
				return fmt.Errorf("%q: write -- before the command", before[0])
			}
			for _, dir := range cgroups {
				if dir == "" {
					return errors.New("--cgroup: the name of the directory is empty")
				}
				if !filepath.IsAbs(dir) {
					return fmt.Errorf("--cgroup %s: the directory is on the nodes: give its absolute path", dir)
				}
			}
			targets := freezing.Targets(machine, pids, trees, sessions, cgroups)
			if len(targets) == 0 {
				return errors.New("give at least one target: --pid, --tree, --session, --cgroup or --machine")
			}
			if err := (&freezer.Order{Targets: targets}).Validate(); err != nil {
				return err
			}
			spec := api.FreezeSpec{Partial: partial}
			for _, t := range targets {
				spec.Targets = append(spec.Targets, api.FreezeTarget{Kind: string(t.Kind), PIDs: t.PIDs, Path: t.Path})
			}
			return p.runFreeze(cmd, &f, spec.On(f.nodes...), command)
		},
	}
	f.flags(c)
	c.Flags().IntSliceVar(&pids, "pid", nil, "target: the `processes`")
	c.Flags().IntSliceVar(&trees, "tree", nil, "target: the `process` and all its descendants")
	c.Flags().IntSliceVar(&sessions, "session", nil, "target: all processes of the `session`")
	c.Flags().StringArrayVar(&cgroups, "cgroup", nil, "target: all processes of the cgroup (version 2) of this `directory`; they cannot see the freeze")
	c.Flags().BoolVar(&machine, "machine", false, "target: all user processes except the node, lockctl, and their ancestors")
	c.Flags().BoolVar(&partial, "partial", false, "continue even if some processes cannot be frozen")
	return c
}

func (p *program) fsfreezeCommand() *cobra.Command {
	var f freezeOptions
	c := &cobra.Command{
		Use:   "fsfreeze --node NODE[,NODE...]|--all-nodes MOUNT... [-- COMMAND...]",
		Short: "Freeze file systems on nodes, so that their devices can be copied",
		Long: `fsfreeze freezes the file systems that are mounted at the directories MOUNT. The directories
are the same on each node. All data is written to the devices, which then do not change until
the thaw. Processes that write must wait for the thaw; reading still works. All file systems
are frozen at the same time, so copies of their devices are consistent with each other.
` + freezeAbout,
		Example: `  lockctl fsfreeze --node db1,db2,db3 /data -- ssh array snapshot vol7
  lockctl fsfreeze --node db1,db2,db3 --lock db-writes /data /data/log -- ./copy-all
  lockctl fsfreeze --node db1 --timeout 30 /data    # prints the number for lockctl fsthaw`,
		RunE: func(cmd *cobra.Command, args []string) error {
			mounts, command, err := splitAtDash(cmd, args)
			if err != nil {
				return err
			}
			if len(mounts) == 0 {
				return errors.New("name the directories where the file systems are mounted")
			}
			for _, m := range mounts {
				if m == "" {
					return errors.New("an argument is empty: name the directory where the file system is mounted")
				}
				if !filepath.IsAbs(m) {
					return fmt.Errorf("%s: the directory is on the nodes: give its absolute path (and write -- before a command)", m)
				}
			}
			f.mounts = mounts
			return p.runFreeze(cmd, &f, api.FSFreezeSpec{Mounts: mounts}.On(f.nodes...), command)
		},
	}
	f.flags(c)
	return c
}

// runFreeze checks the options that freeze and fsfreeze share, and sends the order. With a command,
// the freeze lasts until the command has ended.
func (p *program) runFreeze(cmd *cobra.Command, f *freezeOptions, req api.OrderRequest, command []string) error {
	switch {
	case f.all == (len(f.nodes) > 0):
		return errors.New("give either --node or --all-nodes")
	case slices.Contains(f.nodes, ""):
		return errors.New("--node: the name of a node is empty")
	case strings.Contains(f.lock, ":"):
		// In lockersh, a:b means "lock a or lock b". That is useless for a freeze, which must keep out the
		// users of one specific lock.
		return fmt.Errorf("--lock %s: must name exactly one lock, without colons", plain(f.lock))
	case f.dryRun && len(command) > 0:
		return errors.New("--dry-run runs no command")
	case f.dryRun && f.lock != "":
		return errors.New("--dry-run takes no lock")
	}
	req.All, req.TimeoutMS, req.Attached = f.all, f.timeout.milliseconds(), len(command) > 0
	if err := p.useAdminSocket(cmd); err != nil {
		return err
	}
	err := p.checkOwnOutput(cmd.Context(), f)
	if err != nil {
		return err
	}
	if f.dryRun {
		return p.dryRun(cmd.Context(), req)
	}
	if len(command) > 0 {
		if p.json {
			return errors.New("--json cannot be used with a command, because all output is the command's")
		}
		return p.freezeFor(cmd.Context(), f, req, command)
	}
	return p.freezeAndLeave(cmd.Context(), f, req)
}

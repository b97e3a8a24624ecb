package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cmd/internal/freezing"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

const usage = `freezethaw - run a command while other processes are frozen

Usage: freezethaw TARGET... [OPTION]... -- COMMAND [ARGUMENT]...
       freezethaw TARGET... --dry-run [--json]
       freezethaw --list [--json]
       freezethaw --recover [--json]

freezethaw stops all processes of the targets, runs the command, and continues the
processes when the command ends. If freezethaw is killed, or the timeout has passed,
a guard process continues them.

Examples:
  freezethaw --all -- mv library.so.new library.so    no process sees a half-done change
  freezethaw --all --dry-run                          which processes would be stopped?
  freezethaw --tree 4711 --timeout 5 -- gcore 4711
  freezethaw --cgroup /sys/fs/cgroup/batch -- fio scan.fio
  freezethaw --pid 17,23 --partial -- ls -l /proc/17/fd

Some processes are never stopped: freezethaw, its command, init, kernel threads and,
without --ancestors, the ancestors of freezethaw. A process that was stopped before the
freeze stays stopped after it.

The command should do little. For example, if it writes to a terminal, the process
that shows the terminal may be frozen. The command then hangs until the timeout has
passed.

freezethaw passes signals on to the command, except SIGPIPE. If freezethaw gets
SIGPIPE, it thaws, and ends the command.

Options:
`

const usageEnd = `
An option may be shortened to any unique prefix. Case does not matter.
SECONDS may have a fraction, or a unit as in 90s, 5m, 2h.

Environment:
  FREEZER_RUN  the directory of the guards, which must be in memory (default
               /run/freezer, or /dev/shm/freezer if /run is on a disk)

Exit status: that of the command, 128+n if signal n ended it, or
   64  wrong usage
   66  there is no such process, session or cgroup
   70  internal error
   74  the output of --list, --dry-run or --recover cannot be written
   75  cannot freeze now, because a process does not stop, or another guard has frozen
       it; the command was not run
   76  thawed too early. freezethaw ends the command if the timeout passes, if the guard
       is killed, or if another program thaws a target. But if another program
       only continues a stopped process, freezethaw does not detect that until
       the command has ended
   77  only root may freeze, thaw, and see what is frozen
  126  the command cannot be executed
  127  there is no such command
`

type options struct {
	getopt.Standard
	all                bool
	pids, trees        []int
	sessions           []int
	cgroups            []string
	partial, ancestors bool
	timeout, patience  getopt.SignedSeconds
	dryRun, json       bool
	list, recover      bool
	verbose            bool
	order              freezer.Order
	command            []string
}

func flags(o *options) *pflag.FlagSet {
	fs := pflag.NewFlagSet("freezethaw", pflag.ContinueOnError)
	fs.SortFlags = false
	fs.BoolVar(&o.all, "all", false, "target: all user processes")
	fs.IntSliceVar(&o.pids, "pid", nil, "target: the processes `PID,...`")
	fs.IntSliceVar(&o.trees, "tree", nil, "target: the process `PID` and all its descendants")
	fs.IntSliceVar(&o.sessions, "session", nil, "target: all processes of the session `SID`")
	fs.StringArrayVar(&o.cgroups, "cgroup", nil, "target: the cgroup (version 2) with this `DIRECTORY`; the kernel freezes it, and its processes cannot see that")
	fs.BoolVar(&o.partial, "partial", false, "run the command even if some processes do not stop")
	fs.BoolVar(&o.ancestors, "ancestors", false, "also stop the ancestors of freezethaw, if they belong to a target")
	o.timeout = getopt.SignedSeconds(freezer.DefaultTimeout)
	fs.Var(&o.timeout, "timeout", "thaw after this time, and end the command; 0 means 60 seconds, less than 0 means no timeout")
	o.patience = getopt.SignedSeconds(freezer.DefaultPatience)
	fs.Var(&o.patience, "patience", "how long to wait for a process in uninterruptible sleep to stop, for example one that waits for a disk")
	fs.BoolVar(&o.dryRun, "dry-run", false, "print which processes would be stopped, and run nothing")
	fs.BoolVar(&o.list, "list", false, "print what is frozen now, by which program, and until when")
	fs.BoolVar(&o.recover, "recover", false, "thaw what killed guards have left frozen; every freeze does this first")
	fs.BoolVar(&o.json, "json", false, "print in JSON")
	fs.BoolVar(&o.verbose, "verbose", false, "print afterwards what was frozen, and how long the freeze took")
	o.Add(fs)
	return fs
}

// parse reads a command line. The text of an error is one line.
func parse(args []string) (*options, error) {
	o := &options{}
	words, err := getopt.Parse(flags(o), args, false)
	if err != nil || o.Asked() {
		return o, err
	}
	o.command = words
	if o.list || o.recover {
		named := o.all || len(o.pids)+len(o.trees)+len(o.sessions)+len(o.cgroups) > 0
		if o.list && o.recover || o.dryRun || named || len(words) > 0 {
			return nil, errors.New("--list and --recover exclude each other, and take no target, command or --dry-run")
		}
		return o, nil
	}
	o.order = freezer.Order{
		Partial: o.partial, Ancestors: o.ancestors,
		Timeout: time.Duration(o.timeout), Patience: time.Duration(o.patience),
	}
	for i, dir := range o.cgroups {
		if o.cgroups[i], err = freezing.Path(dir); err != nil {
			return nil, fmt.Errorf("--cgroup %s: %w", dir, err)
		}
	}
	o.order.Targets = freezing.Targets(o.all, o.pids, o.trees, o.sessions, o.cgroups)
	switch {
	case len(o.order.Targets) == 0:
		return nil, errors.New("no target specified: use --all, --pid, --tree, --session or --cgroup")
	case o.dryRun && len(words) > 0:
		return nil, errors.New("--dry-run takes no command")
	case o.dryRun:
	case len(words) == 0 || words[0] == "":
		return nil, errors.New("no command specified")
	case o.json:
		return nil, errors.New("--json needs --dry-run, --list or --recover")
	}
	return o, o.order.Validate()
}

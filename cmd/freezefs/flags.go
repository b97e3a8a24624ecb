package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cmd/internal/freezing"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/timespan"
)

const usage = `freezefs - freeze file systems, so that their devices can be copied

Usage: freezefs [-t SECONDS] [OPTION]... MOUNT...
       freezefs [-t SECONDS] [OPTION]... MOUNT... --run -- COMMAND [ARGUMENT]...
       freezefs -q [--json] MOUNT...

freezefs writes all data of the file systems to their devices, blocks all changes,
and returns. The file systems stay frozen until you run thawfs, or until the timeout
has passed. Meanwhile, processes that write to them wait. Reading continues. Several
file systems are frozen together: if one of them cannot be frozen, none is, and
thawfs for one of them thaws them all.

With --run, the freeze lasts until the command has ended, or freezefs is killed. If
the freeze ends first, as at the timeout, freezefs ends the command and fails.

Examples:
  freezefs /oracle --run -- ssh array snapshot vol7
  freezefs -t 10 /data /data/log      for ten seconds at most
  freezefs -q /oracle                 is it frozen, and until when?
  freezefs --dry-run /data /data/log  what would be frozen, or why is it refused?

MOUNT is a directory where a file system is mounted. All other mounts and subvolumes
of the file system are frozen too.

freezefs refuses file systems that the system needs: those of /, /usr, /var, /run
and /tmp, those with swap files, and those with the data of lockerd (everything that
a process called lockerd writes to). File systems without a device, such as tmpfs
and nfs, cannot be frozen.

A separate guard process thaws the file systems at the end. Until then, they cannot
be unmounted. If the guard is killed, they stay frozen until thawfs or the next
freeze thaws them. But if a lockerd with --executors uses the same FREEZER_RUN,
it thaws them as soon as the guard has been killed. -q names the guard.

The guard thaws early if its systemd unit or login session ends. If its container
(its pid namespace) ends, the guard is killed. A container ends with its first
process. So if freezefs is that process, it must use --wait or --run.

Options:
`

const usageEnd = `
An option may be shortened to any unique prefix. Case does not matter.

Environment:
  FREEZEFS_DEFAULT_TIMEOUT  the seconds for -t 0, instead of 60; less than 0 means no
                            timeout
  FREEZER_PROTECT           directories whose file systems are never frozen, with
                            colons between them
  LOCKERD_DATA_DIR          the data of lockerd (default /var/lib/lockerd)
  FREEZER_RUN               the directory of the guards, which must be in memory
                            (default /run/freezer, or /dev/shm/freezer if /run is on a
                            disk)

Exit status: with --run, that of the command, or 128+n if signal n ended it; or
    0  frozen; with -q: none is frozen
    1  with -q: at least one is frozen
   64  wrong usage
   65  cannot find out whether the file system is frozen
   66  no file system is mounted at MOUNT
   69  the file system cannot be frozen; or this is the first process of a container,
       without --wait or --run
   70  internal error, or an error of the device
   71  not enough memory
   74  the output cannot be written, so nothing stays frozen; to discard the
       output, send it to /dev/null
   75  already frozen; or the timeout or a signal ended the attempt before all
       were frozen
   76  with --wait: thawed too early, and not by thawfs; with --run: thawed before
       the command had ended
   77  only root may freeze; or this file system must not be frozen
  126  the command cannot be executed
  127  there is no such command
`

type options struct {
	getopt.Standard
	query, wait  bool
	run          bool
	timeout      string
	protect      []string
	dryRun, json bool
	order        freezer.Order
	command      []string

	mayMeanCommand bool // without --run, words stand on both sides of "--"
}

func flags(o *options) *pflag.FlagSet {
	fs := pflag.NewFlagSet("freezefs", pflag.ContinueOnError)
	fs.SortFlags = false
	fs.BoolVarP(&o.query, "query", "q", false, "print whether the file systems are frozen; this also continues a guard that a signal has stopped")
	fs.StringVarP(&o.timeout, "timeout", "t", "0", "thaw after this number of `SECONDS`, or a time such as 5m; 0 means the default (60), less than 0 means no timeout")
	fs.BoolVar(&o.run, "run", false, "run the command after -- while the file systems are frozen, and then thaw them")
	fs.BoolVar(&o.wait, "wait", false, "return only after the thaw; if freezefs ends earlier, for example by a signal, the file systems are thawed")
	fs.StringArrayVar(&o.protect, "protect", nil, "refuse to freeze the file system of this `DIRECTORY`; may be given several times")
	fs.BoolVar(&o.dryRun, "dry-run", false, "print the file systems in the sequence in which they would be frozen, and freeze nothing")
	fs.BoolVar(&o.json, "json", false, "print in JSON; times are in nanoseconds")
	o.Add(fs)
	return fs
}

// parse reads a command line. The text of an error is one line.
func parse(args []string) (*options, error) {
	o := &options{}
	words, err := getopt.Parse(flags(o), args, true)
	switch {
	case err != nil || o.Asked():
		return o, err
	case o.query && o.dryRun:
		return nil, errors.New("--query and --dry-run exclude each other")
	case o.query && o.wait:
		return nil, errors.New("--query and --wait exclude each other")
	}
	words, err = o.readCommand(words, args)
	if err != nil {
		return nil, err
	}
	mounts, err := freezing.Mounts(words)
	if err != nil {
		return nil, err
	}
	o.order = freezer.Order{Detach: !o.wait && !o.run}
	timeout, err := timespan.Parse(o.timeout)
	if err != nil {
		return nil, fmt.Errorf("--timeout %s: want seconds up to 1e9, or a time like 5m", o.timeout)
	}
	o.order.Timeout = max(timeout, -time.Second)
	if timeout == 0 {
		if o.order.Timeout, err = freezer.DefaultFSTimeout(); err != nil {
			return nil, err
		}
	}
	for _, mount := range mounts {
		o.order.Targets = append(o.order.Targets, freezer.FileSystem(mount))
	}
	if i := slices.IndexFunc(o.protect, getopt.IsPathList); i >= 0 {
		return nil, fmt.Errorf("--protect %s does not exist, and looks like a list: give --protect once for each directory", getopt.Quote(o.protect[i]))
	}
	for _, p := range o.protect {
		dir, err := freezing.Path(p)
		if err != nil {
			return nil, fmt.Errorf("--protect %s: %w", p, err)
		}
		o.order.Protect = append(o.order.Protect, dir)
	}
	data, err := freezing.Path(dataDir())
	if err != nil {
		return nil, fmt.Errorf("LOCKERD_DATA_DIR=%s: %w", dataDir(), err)
	}
	o.order.Protect = append(o.order.Protect, data)
	return o, o.order.Validate()
}

// readCommand takes the command of --run from the words that are not options, and returns the mounts.
// Without --run, "--" only ends the options, and scripts may name mounts after it.
func (o *options) readCommand(words, args []string) (mounts []string, err error) {
	var afterDashes []string
	if i := slices.Index(args, "--"); i >= 0 { // getopt never takes "--" as the value of an option
		afterDashes = args[i+1:]
	}
	mounts = words[:len(words)-len(afterDashes)]
	switch {
	case !o.run:
		o.mayMeanCommand = len(mounts) > 0 && len(afterDashes) > 0
		return words, nil
	case o.query || o.wait || o.dryRun || o.json:
		return nil, errors.New("--run cannot be used with --query, --wait, --dry-run or --json")
	case !slices.Contains(args, "--") && len(words) > 1:
		return nil, errors.New("--run needs -- before its command: write MOUNT... --run -- COMMAND")
	case len(afterDashes) == 0 || afterDashes[0] == "":
		return nil, errors.New("no command specified: write MOUNT... --run -- COMMAND")
	}
	o.command = afterDashes
	return mounts, nil
}

// dataDir returns the data directory of lockerd. It interprets LOCKERD_DATA_DIR as lockerd does.
func dataDir() string {
	dir := strings.TrimSpace(getopt.Unquote(os.Getenv("LOCKERD_DATA_DIR")))
	if rest, ok := strings.CutPrefix(dir, "~/"); ok && os.Getenv("HOME") != "" {
		return filepath.Join(os.Getenv("HOME"), rest)
	}
	return cmp.Or(dir, "/var/lib/lockerd")
}

// Command thawfs thaws file systems, no matter which program has frozen them.
package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cmd/internal/freezing"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

var program = getopt.Program{
	Name: "thawfs", Version: product.Version, Usage: usage, UsageEnd: usageEnd, Statuses: freezing.Statuses,
}

const usage = `thawfs - thaw file systems

Usage: thawfs [OPTION]... MOUNT...
       thawfs [--json] --id ID...

thawfs thaws file systems that freezefs has frozen, even if the guard process
of the freeze was killed. File systems that were frozen together also thaw
together. thawfs also thaws file systems that another program has frozen, such
as fsfreeze or xfs_freeze.

Examples:
  thawfs /oracle
  thawfs /data /data/log
  thawfs --dry-run /oracle       what would be thawed
  thawfs --id 91f3a0c2d4e5b677   for a file system that was unmounted while frozen
                                 (umount -l); freezethaw --list shows the ID

Options:
`

const usageEnd = `
An option may be shortened to any unique prefix. Case does not matter.

Environment:
  FREEZER_RUN  the directory of the guards, which must be in memory (default
               /run/freezer, or /dev/shm/freezer if /run is on a disk)

Exit status (thawfs tries every MOUNT or ID, and returns the highest status):
    0  thawed
    1  the file system was not frozen; or another program had already thawed a file
       system of the same freeze
   64  wrong usage
   65  cannot find out whether the file system is frozen (with --dry-run)
   66  no file system is mounted at MOUNT
   69  the file system does not support freezing (with --dry-run)
   70  internal error, or an error of the device
   74  standard output cannot be written; standard error lists what was thawed
   77  only root may thaw
`

// errNotRoot is the error for users other than root.
var errNotRoot = fmt.Errorf("%w or see what is frozen", freezing.ErrMayNotThaw)

type options struct {
	getopt.Standard
	dryRun, json bool
	ids, mounts  []string
}

func flags(o *options) *pflag.FlagSet {
	fs := pflag.NewFlagSet("thawfs", pflag.ContinueOnError)
	fs.SortFlags = false
	fs.StringSliceVar(&o.ids, "id", nil, "thaw each freeze that has one of these IDs: `ID,...`")
	fs.BoolVar(&o.dryRun, "dry-run", false, "print what would be thawed, and thaw nothing")
	fs.BoolVar(&o.json, "json", false, "print in JSON")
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
	case len(o.ids) > 0 && (o.dryRun || len(words) > 0):
		return nil, errors.New("--id cannot be used with MOUNT or --dry-run")
	case len(o.ids) > 0:
		return o, nil
	}
	o.mounts, err = freezing.Mounts(words)
	return o, err
}

func main() { os.Exit(run(os.Args[1:])) }

func run(args []string) int {
	o, err := parse(args)
	switch {
	case err != nil:
		return program.Misused(err)
	case o.Asked():
		return program.Answer(o.Standard, flags(&options{}))
	}
	if os.Geteuid() != 0 {
		return program.Complain(errNotRoot)
	}
	ctx, stop := freezing.Signals()
	defer stop()
	switch {
	case len(o.ids) > 0:
		return thaw(o, o.ids, func(id string) error { return freezer.ThawID(ctx, id) })
	case o.dryRun:
		return thaw(o, o.mounts, wouldThaw)
	}
	// File systems that were frozen together also thaw together. So the first thaw may make a
	// later one fail with ErrNotFrozen. Ignore that error for file systems that were frozen when
	// thawfs began.
	frozen := map[string]bool{}
	if len(o.mounts) > 1 {
		for _, m := range o.mounts {
			s, _ := freezer.QueryFS(m) // after an error, the result of the thaw alone decides
			frozen[m] = s.Frozen
		}
	}
	return thaw(o, o.mounts, func(mount string) error {
		err := freezer.ThawFS(ctx, mount)
		if frozen[mount] && errors.Is(err, freezer.ErrNotFrozen) && !errors.Is(err, freezer.ErrBroken) {
			return nil
		}
		return err
	})
}

// wouldThaw returns an error if a thaw would fail, or if it is not known whether the file
// system is frozen.
func wouldThaw(mount string) error {
	s, err := freezer.QueryFS(mount)
	if err == nil && !s.Frozen {
		err = fmt.Errorf("%s: %w", freezer.OneLine(mount), freezer.ErrNotFrozen)
	}
	return err
}

// result is the result for one file system or one ID.
type result struct {
	Mount  string `json:"mount,omitempty"`
	ID     string `json:"id,omitempty"`
	Thawed bool   `json:"thawed"` // with --dry-run: it would be thawed
	Error  string `json:"error,omitempty"`
}

// thaw calls f for each of the file systems or IDs, and prints what was thawed.
func thaw(o *options, names []string, f func(name string) error) (code int) {
	all := make([]result, len(names))
	var text strings.Builder
	for i, name := range names {
		all[i].Mount = name
		if len(o.ids) > 0 {
			all[i] = result{ID: name}
		}
		if err := f(name); err != nil {
			all[i].Error = err.Error()
			code = max(code, program.Complain(err))
			continue
		}
		all[i].Thawed = true
		done := "thawed"
		if o.dryRun {
			done = "would be thawed"
		}
		fmt.Fprintf(&text, "%s: %s\n", freezer.OneLine(name), done)
	}
	if o.json {
		return max(code, program.Tell(getopt.JSON(all)))
	}
	return max(code, program.Tell(text.String()))
}

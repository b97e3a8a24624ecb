// Command jx runs lockerd clusters under faults, and judges what their clients were told. See
// package jepsen.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/settings/flaghelp"
	"github.com/lockerd/lockerd/jepsen/internal/workload"
)

// Exit statuses. An undecided run has its own status, because it has not passed.
const (
	exitPass      = 0
	exitFail      = 1
	exitUndecided = 3
	exitUsage     = 64
	exitHarness   = 70
)

const usage = `jx - break lock clusters on purpose, and check what their clients were told

Usage: jx COMMAND [OPTION]...

  run        one run: a cluster, clients, faults, verdict
  ci         the runs for continuous integration; takes about two minutes
  all        every workload under every set of faults
  soak       one run after another with all faults, for a long time
  check      judge stored runs again
  replay     repeat a stored run with the same seed and schedule
  selftest   build servers with deliberate faults; each fault must be found
  serve      browse the stored runs
  table      print stored runs as a table, in Markdown
  sweep      remove what killed runs have left behind
  list       list the workloads and the faults

jx COMMAND --help lists the options.

Exit status:
   0  everything passed
   1  a check failed
   3  undecided: a check did not finish, or saw nothing
  64  wrong usage
  70  the harness itself failed

Examples:
  jx run --workload mutex --nemesis partition,kill --time 30s
  jx run --workload set --nemesis pause --nodes 5 --seed 42
  jx check store/*
  jx selftest
`

type command func(ctx context.Context, args []string, out io.Writer) (int, error)

var commands = map[string]command{
	"run": cmdRun, "ci": cmdCI, "all": cmdAll, "soak": cmdSoak, "check": cmdCheck, "replay": cmdReplay,
	"selftest": cmdSelftest, "serve": cmdServe, "table": cmdTable, "sweep": cmdSweep, "list": cmdList,

	// These commands are not for users: jx starts them itself, directly or through a lock client.
	insideCommand:          cmdInside,
	workload.HolderCommand: helperCommand(workload.Holder),
	workload.ProberCommand: helperCommand(workload.Prober),
	workload.RelayCommand:  helperCommand(workload.Relay),
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	code := dispatch(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

var errInterrupted = errors.New("interrupted; all processes, networks and disks of the run are removed")

// usageError is a mistake on the command line.
type usageError struct{ error }

func dispatch(ctx context.Context, args []string, out, errs io.Writer) int {
	if len(args) == 0 {
		fmt.Fprint(errs, usage)
		return exitUsage
	}
	if args[0] == "--help" || args[0] == "-h" || args[0] == "help" {
		fmt.Fprint(out, usage)
		return exitPass
	}
	run, ok := commands[args[0]]
	if !ok {
		fmt.Fprintf(errs, "jx: no command %q: see jx --help\n", args[0])
		return exitUsage
	}
	code, err := run(ctx, args[1:], out)
	var bad usageError
	switch {
	case err == nil || errors.Is(err, pflag.ErrHelp):
		return code
	case errors.As(err, &bad):
		fmt.Fprintf(errs, "jx %s: %v\n", args[0], err)
		return exitUsage
	}
	if ctx.Err() != nil {
		err = errInterrupted
	}
	fmt.Fprintf(errs, "jx %s: %s\n", args[0], strings.ReplaceAll(err.Error(), "\n", "; "))
	return exitHarness
}

// newFlags returns the empty set of options of a command.
func newFlags(name, arguments string, out io.Writer) *pflag.FlagSet {
	fs := pflag.NewFlagSet(name, pflag.ContinueOnError)
	fs.SortFlags = false
	fs.SetOutput(out)
	fs.Usage = func() {
		fmt.Fprintf(out, "Usage: jx %s %s\n\n%s", name, arguments, flaghelp.Text(fs, 0))
	}
	return fs
}

// parse reads a command line. The number of arguments after the options must be in the range
// [least, most].
func parse(fs *pflag.FlagSet, args []string, least, most int) error {
	if err := fs.Parse(args); err != nil {
		if errors.Is(err, pflag.ErrHelp) {
			return err
		}
		return usageError{err}
	}
	if n := fs.NArg(); n < least || n > most {
		return usageError{fmt.Errorf("got %d arguments, which is too few or too many: see jx %s --help", n, fs.Name())}
	}
	return nil
}

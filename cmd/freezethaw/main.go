// Command freezethaw runs a command while other processes are frozen.
package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/lockerd/lockerd/cmd/internal/freezing"
	"github.com/lockerd/lockerd/cmd/internal/whilefrozen"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/timespan"
)

var program = getopt.Program{
	Name: "freezethaw", Version: product.Version, Usage: usage, UsageEnd: usageEnd, Statuses: freezing.Statuses,
}

func main() {
	_ = timespan.UseTZ() // like date, it takes UTC for an unknown zone
	freezer.AtGuard()
	job.AtGate()
	os.Exit(run(os.Args[1:]))
}

func run(args []string) int {
	o, err := parse(args)
	switch {
	case err != nil:
		return program.Misused(err)
	case o.Asked():
		return program.Answer(o.Standard, flags(&options{}))
	case o.list:
		return list(o.json)
	case o.recover:
		return recoverFreezes(o.json)
	case o.dryRun:
		return survey(o)
	}
	return freeze(o)
}

// freeze runs the command while everything is frozen.
func freeze(o *options) int {
	return whilefrozen.Run(whilefrozen.Task{
		Program: program, Order: o.order, Command: o.command, Refused: complain,
		Report: func(r *freezer.Report) { printReport(r, o.verbose) },
	})
}

// complain prints why nothing was frozen, and returns the exit status.
func complain(err error) int {
	if errors.Is(err, freezer.ErrUnstoppable) {
		err = fmt.Errorf("%w; to run the command anyway, use --partial", err)
	}
	return program.Complain(err)
}

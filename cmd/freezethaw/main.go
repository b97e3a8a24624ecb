// Command freezethaw runs a command while other processes are frozen.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/freezing"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/timespan"
	"github.com/lockerd/lockerd/job"
)

var program = getopt.Program{
	Name: "freezethaw", Version: product.Version, Usage: usage, UsageEnd: usageEnd, Statuses: freezing.Statuses,
}

// grace is the time between SIGTERM and SIGKILL for a command that must end because the freeze has
// ended while the command still runs.
const grace = 10 * time.Second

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

// freeze runs the command while everything is frozen. It writes nothing while the freeze
// lasts, because the terminal may be frozen too.
func freeze(o *options) int {
	signals := job.Notify()
	pipe := make(chan os.Signal, 1) // SIGPIPE is about a pipe of this process, so it is not passed on to the command
	signal.Notify(pipe, syscall.SIGPIPE)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	// Start the guard before job.Prepare, which makes this process a subreaper. A guard is
	// orphaned as it starts, and a subreaper adopts its orphaned descendants. Package job would
	// then mistake the guard for a process of the command.
	guard, err := freezer.Start(ctx, "")
	if err != nil {
		return complain(err)
	}
	defer guard.Close()
	j, err := job.Prepare(job.Options{Argv: o.command, Signals: signals, LostSignal: syscall.SIGTERM, Grace: grace})
	if err != nil {
		fmt.Fprintln(os.Stderr, "freezethaw:", err)
		return job.StartCode(err)
	}
	o.order.Except = []int{j.PID()}
	var report freezer.Report
	answer := make(chan error, 1)
	go func() {
		var err error
		report, err = guard.Freeze(ctx, o.order)
		answer <- err
	}()
	var sig os.Signal
	select {
	case err = <-answer:
	case sig = <-signals:
	case sig = <-pipe:
	}
	if sig != nil {
		cancel()
		if <-answer == nil {
			_ = guard.Thaw()
		}
		j.Abandon()
		return interrupted(sig.(syscall.Signal))
	}
	if err != nil {
		j.Abandon()
		return complain(err)
	}
	if err := j.Open(nil, nil); err != nil {
		_ = guard.Thaw()
		if sig := job.StartSignal(err); sig != 0 {
			return interrupted(sig)
		}
		fmt.Fprintln(os.Stderr, "freezethaw:", err)
		return job.StartCode(err)
	}
	piped := false
	var early error // why the freeze ended before the command
	select {
	case <-j.Done():
	case <-guard.Done():
		if early = guard.Err(); early == freezer.ErrThawed {
			early = errors.New("thawed by another program")
		}
		j.Lost() // does nothing if the command has ended meanwhile
	case <-pipe:
		piped = true
		_ = guard.Thaw()
		j.Lost()
	}
	exit := j.Wait()
	if err = early; err == nil {
		err = guard.Thaw()
	}
	signal.Stop(pipe) // from here on, a write to a broken pipe ends this process, as usual
	printReport(&report, o.verbose)
	switch {
	case err != nil:
		code := program.Complain(err)
		if exit.Left > 0 {
			fmt.Fprintf(os.Stderr, "freezethaw: %d processes of the command cannot be killed\n", exit.Left)
		}
		if errors.Is(err, freezer.ErrNotThawed) {
			return code
		}
		return freezing.ExitThawed
	case piped:
		return 128 + int(syscall.SIGPIPE)
	case exit.Interrupted:
		job.Interrupt()
	}
	return exit.Code
}

// interrupted returns 128+sig, the exit status that a shell shows for a program killed by sig.
// After SIGINT at a terminal, it ends this process by SIGINT instead.
func interrupted(sig syscall.Signal) int {
	if sig == syscall.SIGINT && job.HasTerminal() {
		job.Interrupt()
	}
	return 128 + int(sig)
}

// complain prints why nothing was frozen, and returns the exit status.
func complain(err error) int {
	if errors.Is(err, freezer.ErrUnstoppable) {
		err = fmt.Errorf("%w; to run the command anyway, use --partial", err)
	}
	return program.Complain(err)
}

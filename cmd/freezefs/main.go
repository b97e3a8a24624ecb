// Command freezefs freezes file systems until they are thawed or the timeout has passed, or for one command.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/columns"
	"github.com/lockerd/lockerd/cmd/internal/freezing"
	"github.com/lockerd/lockerd/cmd/internal/whilefrozen"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/timespan"
)

var program = getopt.Program{
	Name: "freezefs", Version: product.Version, Usage: usage, UsageEnd: usageEnd,
	Statuses: append([]getopt.Status{{Of: errFirstProcess, Code: freezing.ExitUnsupported}}, freezing.Statuses...),
}

// errFirstProcess refuses a freeze without --wait in the first process of a pid namespace. When
// that process ends, the kernel kills all processes of the namespace, including the guard that
// is to thaw.
var errFirstProcess = errors.New("freezefs is the first process of a container (a pid namespace), so its end would kill the guard: use --wait")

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
	case o.query:
		return query(o)
	}
	// freezefs or its command prints while everything is frozen, so the output must not be on a
	// frozen file system. A dry run refuses such an output too, because it predicts the real run.
	o.order.Protect = append(o.order.Protect, outputFiles()...)
	switch {
	case o.dryRun:
		return survey(o)
	case o.run:
		return whilefrozen.Run(whilefrozen.Task{
			Program: program, Order: o.order, Command: o.command, Refused: program.Complain, Report: printWarnings,
		})
	case !o.wait && os.Getpid() == 1:
		return program.Complain(errFirstProcess)
	}
	ctx, stop := freezing.Signals()
	defer stop()
	return freeze(ctx, o)
}

// outputPatience is how long freezefs waits, after a signal, for its output to be written. That
// is enough unless the write blocks.
const outputPatience = 100 * time.Millisecond

// freeze starts a guard process, which freezes and thaws. A signal undoes the freeze if it
// comes before freezefs has printed what is frozen.
func freeze(ctx context.Context, o *options) int {
	if err := getopt.CanPrint(); err != nil {
		return program.Complain(fmt.Errorf("%w; nothing is frozen", err))
	}
	guard, err := freezer.Start(ctx, "")
	var report freezer.Report
	if err == nil {
		defer guard.Close()
		report, err = guard.Freeze(ctx, o.order)
	}
	if err != nil && ctx.Err() != nil && !errors.Is(err, freezer.ErrNotThawed) {
		return interrupted()
	}
	if o.mayMeanCommand && errors.Is(err, freezer.ErrNotMounted) {
		err = fmt.Errorf("%w; to run the words after -- as a command, add --run", err)
	}
	if err != nil {
		return program.Complain(err)
	}
	state, err := guard.State()
	if err != nil {
		return undo(guard, err)
	}
	state.Detached = o.order.Detach // print the state as it will be once this process has ended
	printed := make(chan error, 1)
	go func() { printed <- printFrozen(o, &report, &state) }()
	blocked := make(chan struct{}) // closed when outputPatience has passed after a signal
	context.AfterFunc(ctx, func() {
		time.Sleep(outputPatience) // the output may have been written just before the signal
		close(blocked)
	})
	select {
	case err = <-printed:
		if err == nil && !o.wait {
			return 0
		}
		if err == nil {
			return wait(ctx, guard)
		}
	case <-blocked:
	case <-guard.Done():
		if !o.wait {
			return program.Complain(guard.Err())
		}
		return wait(ctx, guard) // the freeze has ended, so the output no longer matters
	}
	return undo(guard, err)
}

// undo thaws everything after freezefs has failed to print what is frozen: the user would not
// know that a thaw is needed. err is the failure, or nil if a signal has interrupted the output.
func undo(guard *freezer.Guard, err error) int {
	if thawErr := guard.Thaw(); thawErr != nil {
		return program.Complain(thawErr)
	}
	if err == nil {
		return interrupted()
	}
	return program.Complain(fmt.Errorf("%w; nothing is frozen", err))
}

// wait returns when everything is thawed. A signal makes it thaw everything.
func wait(ctx context.Context, guard *freezer.Guard) int {
	var err error
	select {
	case <-guard.Done():
		err = guard.Err()
	case <-ctx.Done():
		err = guard.Thaw()
	}
	// Compare with ==, not errors.Is. After a thaw by thawfs, the error is ErrThawed itself. A
	// wrapped ErrThawed means that the freeze ended too early, for example because the guard got
	// SIGTERM.
	if err == nil || err == freezer.ErrThawed || errors.Is(err, freezer.ErrDeadline) {
		return 0
	}
	if code := program.Complain(err); errors.Is(err, freezer.ErrNotThawed) {
		return code
	}
	return freezing.ExitThawed
}

// interrupted reports that a signal has ended the freeze, and returns the exit status.
func interrupted() int {
	fmt.Fprintln(os.Stderr, "freezefs: interrupted by a signal; nothing is frozen")
	return freezing.ExitTempFail
}

// outputFiles returns the paths of standard output and standard error, if they are regular files.
func outputFiles() (paths []string) {
	for _, f := range []*os.File{os.Stdout, os.Stderr} {
		name, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd()))
		if info, serr := f.Stat(); err == nil && serr == nil && info.Mode().IsRegular() {
			paths = append(paths, strings.TrimSuffix(name, " (deleted)"))
		}
	}
	return paths
}

// printFrozen prints what is frozen. It catches SIGPIPE, so that a broken pipe causes an error
// instead of killing freezefs.
func printFrozen(o *options, r *freezer.Report, s *freezer.State) error {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	printWarnings(r)
	if o.json {
		return getopt.Print(getopt.JSON(s))
	}
	var names []string
	for _, f := range r.FileSystems {
		names = append(names, freezer.OneLine(f))
	}
	return getopt.Print(fmt.Sprintf("%s: frozen %s\n", strings.Join(names, ", "), until(s)))
}

func printWarnings(r *freezer.Report) {
	for _, w := range r.Warnings {
		fmt.Fprintln(os.Stderr, "freezefs: warning:", w)
	}
}

// until returns a text that says how long a freeze lasts.
func until(s *freezer.State) string {
	if s.Left < 0 {
		return "until it is thawed"
	}
	return "until " + time.Now().Add(s.Left).Format(time.DateTime)
}

// query prints what is frozen. It returns the highest exit status of all file systems, so an
// error for one of them takes precedence over "frozen" for another.
func query(o *options) int {
	code := 0
	all := []freezer.FSState{}
	for _, t := range o.order.Targets {
		s, err := freezer.QueryFS(t.Path)
		if err != nil {
			code = max(code, program.Complain(err))
			continue
		}
		all = append(all, s)
		if s.Frozen {
			code = max(code, freezing.ExitFrozen)
		}
	}
	if o.json {
		return max(code, program.Print(getopt.JSON(all)))
	}
	var text strings.Builder
	for i := range all {
		fmt.Fprintf(&text, "%s: %s\n", freezer.OneLine(all[i].Mount), describe(&all[i]))
	}
	return max(code, program.Print(text.String()))
}

// describe returns a text that says whether a file system is frozen, and by which program.
func describe(s *freezer.FSState) string {
	switch {
	case !s.Frozen && s.By != nil:
		return fmt.Sprintf("not frozen: another program has thawed it, although guard %d was to keep it frozen %s", s.By.Guard, until(s.By))
	case !s.Frozen:
		return "not frozen"
	case s.By == nil:
		return "frozen, not by freezefs"
	case s.Lost:
		return fmt.Sprintf("frozen by guard %d, which was killed: run thawfs to thaw it", s.By.Guard)
	}
	if s.By.Overdue > 0 {
		return fmt.Sprintf("still frozen %v after the deadline: guard %d has not thawed it", s.By.Overdue.Round(time.Second), s.By.Guard)
	}
	return fmt.Sprintf("frozen %s by guard %d, since %s", until(s.By), s.By.Guard, s.By.Since.Local().Format(time.DateTime))
}

// survey prints what freezefs would freeze.
func survey(o *options) int {
	all, err := freezer.SurveyFS(o.order)
	if err != nil {
		return program.Complain(err)
	}
	if o.json {
		return program.Print(getopt.JSON(all))
	}
	var text strings.Builder
	fmt.Fprintf(&text, "%-7s %-20s %s\n", "TYPE", "SOURCE", "MOUNT")
	for _, s := range all {
		fmt.Fprintf(&text, "%-7s %s %s\n", s.Type, columns.Pad(freezer.OneLine(s.Source), 20), freezer.OneLine(s.Mount))
	}
	return program.Print(text.String())
}

// Package whilefrozen runs a command during a freeze on this host, for freezethaw and freezefs.
//
// The command starts only when everything is frozen. The exit status is the command's only if the
// freeze has lasted until the command's end. A refused freeze thaws nothing.
package whilefrozen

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
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// grace is the time between SIGTERM and SIGKILL for a command that must end because the freeze has
// ended while the command still runs.
const grace = 10 * time.Second

// A Task is a freeze, and the command that runs during it.
type Task struct {
	Program getopt.Program
	Order   freezer.Order
	Command []string
	Refused func(error) int       // prints why nothing was frozen, and returns the exit status
	Report  func(*freezer.Report) // is called after the thaw, if the command has run
}

// Run freezes, runs the command, thaws, and returns the exit status. It writes nothing while the freeze
// lasts, because the terminal may be frozen too. The main function must have called [freezer.AtGuard]
// and [job.AtGate].
func Run(t Task) int {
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
		return t.Refused(err)
	}
	defer guard.Close()
	j, err := job.Prepare(job.Options{Argv: t.Command, Signals: signals, LostSignal: syscall.SIGTERM, Grace: grace})
	if err != nil {
		fmt.Fprintln(os.Stderr, t.Program.Name+":", err)
		return job.StartCode(err)
	}
	t.Order.Except = []int{j.PID()}
	var report freezer.Report
	answer := make(chan error, 1)
	go func() {
		var err error
		report, err = guard.Freeze(ctx, t.Order)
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
		return t.Refused(err)
	}
	if err := j.Open(nil, nil); err != nil {
		_ = guard.Thaw()
		if sig := job.StartSignal(err); sig != 0 {
			return interrupted(sig)
		}
		fmt.Fprintln(os.Stderr, t.Program.Name+":", err)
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
	t.Report(&report)
	switch {
	case err != nil:
		code := t.Program.Complain(err)
		if exit.Left > 0 {
			fmt.Fprintf(os.Stderr, "%s: %d processes of the command cannot be killed\n", t.Program.Name, exit.Left)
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

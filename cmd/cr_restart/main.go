// Command cr_restart starts processes again from a checkpoint file.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/flaghelp"
)

func main() {
	checkpoint.AtStage()
	os.Exit(run(os.Args[1:]))
}

func run(args []string) int {
	o, err := parse(args)
	if err != nil {
		return o.failed(err)
	}
	switch {
	case o.help:
		fmt.Print(usage, flaghelp.Text(flags(&options{}), 79), usageEnd)
		return 0
	case o.version:
		fmt.Println("Version:", product.Version)
		return 0
	}
	return restart(o)
}

func restart(o *options) int {
	signals := make(chan os.Signal, 8)
	for _, s := range passedOn {
		if !signal.Ignored(s) {
			signal.Notify(signals, s)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var restarted *checkpoint.Job
	var err error
	started := make(chan struct{})
	go func() {
		restarted, err = checkpoint.Restart(ctx, o.plan)
		close(started)
	}()
	select {
	case <-started:
	case s := <-signals:
		cancel()
		if <-started; err != nil {
			job.EndBy(s.(syscall.Signal))
		}
		_ = restarted.Signal(s.(syscall.Signal)) // too late to cancel the restart: pass the signal on
	}
	if err != nil {
		return o.failed(err)
	}
	if o.kmsg == kmsgWarning {
		o.printLog(restarted.Warnings)
	}
	for _, text := range []string{restarted.Advice(), restarted.LogWarning()} {
		if text != "" {
			o.say("cr_restart: warning: " + text)
		}
	}
	if err := restarted.Mark(o.omit); err != nil {
		o.say("cr_restart: warning: " + err.Error())
	}
	if o.success != "" {
		if status := system(o.success); status != 0 {
			return status
		}
	}
	go func() { // runs until the program exits
		for s := range signals {
			// If the job is in our process group, the terminal sends it SIGINT and SIGQUIT directly, so
			// do not send these a second time.
			if s != syscall.SIGINT && s != syscall.SIGQUIT || o.plan.KeepGroups || o.plan.KeepSessions {
				_ = restarted.Signal(s.(syscall.Signal))
			}
		}
	}()
	status, err := restarted.Wait()
	restarted.Temp.Remove()
	if err != nil {
		o.say("cr_restart: " + err.Error())
		return int(syscall.ECHILD)
	}
	if status.Signaled() {
		job.EndBy(status.Signal())
	}
	return status.ExitStatus()
}

// passedOn are the signals that cr_restart passes on to the job.
//
// By default, SIGINT and SIGQUIT reach the job directly from the terminal. cr_restart forwards these two only with
// --restore-pgid or --restore-sid.
var passedOn = []os.Signal{
	syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2,
}

// failed runs the hook for an error, if the user has set one. If the hook fails, failed returns
// the hook's exit status. Otherwise it prints the error, and returns its errno.
func (o *options) failed(err error) int {
	e := &checkpoint.Error{Class: checkpoint.Perm, Errno: syscall.EIO}
	errors.As(err, &e)
	if hook := o.failure[e.Class]; hook != "" {
		if status := system(hook); status != 0 {
			return status
		}
	}
	hint := ""
	switch {
	case errors.Is(err, checkpoint.ErrUntrusted):
		hint = ", or use --trust"
	case errors.Is(err, checkpoint.ErrInUse) && os.Geteuid() != 0:
		hint = ": wait for the end of that process, or restart on another host"
	case errors.Is(err, checkpoint.ErrInUse) && !o.plan.NewPIDs:
		hint = ": end that process, or use --no-restore-pid"
	case errors.Is(err, checkpoint.ErrSuspended):
		hint = ", or --without-lock to restart the job without the lock"
	}
	o.say("Restart failed: " + err.Error() + hint)
	if o.kmsg != kmsgNone {
		o.printLog(e.Log)
	}
	return int(e.Errno)
}

func (o *options) printLog(log []string) {
	for _, line := range log {
		o.say("CRIU: " + line)
	}
}

func (o *options) say(line string) {
	if !o.quiet {
		fmt.Fprintln(os.Stderr, strings.ReplaceAll(line, "\n", "; "))
	}
}

// system runs a command as system(3) does, and returns its exit status. If a signal ended the
// command, the status is 128 plus the signal's number.
func system(command string) int {
	cmd := exec.Command("/bin/sh", "-c", command)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	err := cmd.Run()
	if err == nil {
		return 0
	}
	if cmd.ProcessState == nil {
		return 127
	}
	if status := cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		return 128 + int(status.Signal())
	}
	return cmd.ProcessState.ExitCode()
}

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/pidprobe"
)

const (
	// signalInterval is the pause between two signals to a command that still runs.
	signalInterval = time.Second
	// After the command's first process has ended, the remaining processes get the signal
	// at most roundsAfterEnd more times.
	roundsAfterEnd = 10
)

// task is what the process in the background does.
type task struct {
	Host  string // the host of the watched process
	PID   int32
	Port  uint16
	Names []string // further names of this host: see pidprobe.Client

	OnlyUDP bool                 // do not ask the cluster
	Config  *clientconfig.Config // may be nil
	Warns   bool                 // the process inherits warningsFD

	Foreground int32 // pid of the process to end
	Whole      bool  // end its descendants too
	Signal     syscall.Signal
	SignalName string // as it was given, without - and SIG
	Killer     string // path of the program to run instead of sending Signal, or empty

	Debug bool
}

// deathSource reports when a process has ended.
type deathSource interface {
	// Resolve fails if the host does not exist.
	Resolve(ctx context.Context, host string) error
	// AwaitDeath returns nil when the process has certainly ended: at once if the host supports
	// death notices, and otherwise within about a second. While the host does not answer, it
	// keeps waiting.
	AwaitDeath(ctx context.Context, host string, pid int32) error
}

// watch is the main function of the background process. It writes readyText or an error to the
// pipe "ready". It then waits for the end of file on the pipe "started", which means that the
// command runs. Only then does it begin to watch.
func (t *task) watch(ctx context.Context, from deathSource, ready io.WriteCloser, started io.Reader, log *log.Logger) int {
	fail := func(err error) int {
		// The prefix tells the process that started us which error this is.
		if errors.Is(err, pidprobe.ErrNoHost) {
			fmt.Fprint(ready, noHostPrefix)
		}
		fmt.Fprint(ready, err)
		ready.Close()
		return getopt.ExitInternal
	}
	if err := from.Resolve(ctx, t.Host); err != nil {
		return fail(err)
	}
	fg, err := pidprobe.Lookup(t.Foreground)
	switch {
	case errors.Is(err, pidprobe.ErrDead):
	case err != nil:
		return fail(err)
	}
	fmt.Fprint(ready, readyText)
	ready.Close()
	if err != nil {
		log.Print(err)
		return 0
	}
	_, _ = io.Copy(io.Discard, started)
	log.Printf("watching process %d of %s, for process %d", t.PID, t.Host, fg.PID)

	ctx, cancel := context.WithCancel(ctx)
	gone := make(chan error, 1)
	go func() {
		err := pidprobe.Await(ctx, fg)
		if err == nil {
			cancel()
		} else if ctx.Err() == nil {
			log.Printf("cannot detect the end of process %d: %v", fg.PID, err)
		}
		gone <- err
	}()
	defer func() {
		cancel()
		<-gone
	}()
	if err := from.AwaitDeath(ctx, t.Host, t.PID); err != nil {
		if ctx.Err() == nil {
			log.Printf("cannot watch process %d of %s any longer: %v", t.PID, t.Host, err)
			return getopt.ExitInternal
		}
		log.Printf("process %d has ended", fg.PID)
		return 0
	}
	log.Printf("process %d of %s has ended", t.PID, t.Host)
	return t.end(ctx, fg, log)
}

// end terminates the process fg. If t.Killer is set, that program replaces this process.
// Otherwise end signals fg until fg has ended. With t.Whole, it signals the descendants too: fg
// is usually a shell, and the command that a shell runs does not end with the shell.
func (t *task) end(ctx context.Context, fg pidprobe.Process, log *log.Logger) int {
	if t.Killer != "" {
		if pidprobe.Check(fg) == pidprobe.Dead {
			return 0
		}
		argv := []string{t.Killer, "-" + t.SignalName, strconv.Itoa(int(fg.PID))}
		log.Printf("executing %s", strings.Join(argv, " "))
		// runWatch ignores these signals, and the killer would inherit that. signal.Reset does
		// not undo signal.Ignore. So catch the signals instead: exec resets a caught signal to
		// its default action.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGPIPE)
		err := syscall.Exec(t.Killer, argv, os.Environ())
		log.Printf("cannot execute %s: %v; sending the signal without it", t.Killer, err)
	}
	if t.Whole {
		if all, err := job.Watch(int(fg.PID), ""); err == nil && pidprobe.Check(fg) != pidprobe.Dead {
			return t.endAll(fg, all, log)
		}
	}
	for {
		log.Printf("sending signal %s to process %d", t.SignalName, fg.PID)
		switch err := pidprobe.Signal(fg, t.Signal); {
		case errors.Is(err, pidprobe.ErrDead):
			return 0
		case err != nil:
			log.Print(err) // try again: the signal may be permitted after fg executes another program
		}
		select {
		case <-ctx.Done():
			return 0
		case <-time.After(signalInterval):
		}
	}
}

// endAll signals all processes of a command, once a second. Some processes ignore the signal,
// for example under nohup, and would keep this loop running for ever. So after fg has ended,
// endAll sends the signal at most roundsAfterEnd more times.
func (t *task) endAll(fg pidprobe.Process, all *job.Foreign, log *log.Logger) int {
	for rounds := 0; rounds < roundsAfterEnd; time.Sleep(signalInterval) {
		n := all.Signal(t.Signal)
		log.Printf("sent signal %s to process %d and its descendants, %d processes in total", t.SignalName, fg.PID, n)
		if n == 0 {
			break
		}
		if pidprobe.Check(fg) == pidprobe.Dead {
			rounds++
		}
	}
	return 0
}

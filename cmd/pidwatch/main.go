// Command pidwatch runs a command, and ends it when another process ends. It also waits for
// processes on many hosts.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/host/reexec"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/flaghelp"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/suggest"
	"github.com/lockerd/lockerd/pidprobe"
)

// Exit codes for when the command does not run, besides those of package getopt. 68 and 75 are from
// sysexits(3); 126 is what shells use for a command that cannot be executed.
const (
	exitNoHost        = 68
	exitTimeout       = 75
	exitCannotExecute = 126
)

type options struct {
	help, version, debug bool

	cd, host, port        string
	pid, foreground       string
	signal, killer        string
	hasForeground, hasPID bool
	words                 []string

	wait, any bool
	timeout   getopt.Seconds
}

func flags(o *options) *pflag.FlagSet {
	fs := pflag.NewFlagSet("pidwatch", pflag.ContinueOnError)
	fs.SortFlags = false
	fs.StringVar(&o.pid, "pid", "", "`number` of the process to watch")
	fs.StringVar(&o.host, "host", "", "`host` of the process to watch (default: this host)")
	fs.StringVar(&o.port, "port", "", "ask only this UDP `port` of the host, not the cluster: a number or the name of a service")
	fs.StringVar(&o.cd, "cd", "", "change to this `directory` first; if that fails, run the command in the current one")
	fs.StringVar(&o.signal, "signal", "HUP", "`signal` to send: a name, with or without SIG, or a number, with or without -")
	fs.StringVar(&o.killer, "killer", "", "instead of sending the signal, run this `program` with two arguments: -SIGNAL, and the process number of the command")
	fs.StringVar(&o.foreground, "foreground", "", "run no command, but end the process with this `number` on this host")
	fs.BoolVar(&o.wait, "wait", false, "run no command, but return when the listed processes have ended")
	fs.BoolVar(&o.any, "any", false, "with --wait: return when one process has ended, and print its name")
	fs.Var(&o.timeout, "timeout", "with --wait: give up after this time, and print the remaining processes; 0 means no limit")
	fs.BoolVar(&o.debug, "debug", false, "print on standard error what the second process does")
	fs.BoolVar(&o.version, "version", false, "print the version")
	fs.BoolVar(&o.help, "help", false, "print this text")
	getopt.Later(fs, "wait", "any", "timeout")
	return fs
}

const helpHead = `pidwatch - run a command, and end it when another process ends

Usage: pidwatch [--host HOST] --pid PID [OPTION]... COMMAND...
       pidwatch [--host HOST] --pid PID [OPTION]... --foreground PID
       pidwatch --wait [--any] [--timeout SECONDS] [HOST:]PID...

pidwatch joins the words of COMMAND with spaces, and replaces itself with
/bin/sh -c, which runs the result. A second process watches PID in the
background. When PID ends, the command and its descendants get SIGHUP, once a
second. Descendants that outlast the command get it ten more times at most.
When the command ends by itself, the second process ends too.

With --foreground, pidwatch runs no command, and returns at once. When the
process of --pid ends, the process of --foreground gets the signal.

With --wait, pidwatch is a barrier: it returns when all listed processes have
ended. The word - reads a list from standard input.

For a process of another host, pidwatch asks the cluster, which it finds as
lockersh does. If no node finds the process, it asks the host's pidstatd, on the
UDP port of that service, or else 1752. While nobody answers, the process may
still exist: pidwatch says so once, and goes on waiting. The processes of a host
count as ended after its reboot, its power-off, or lockctl forget.

Options:
`

const helpTail = `
Options can be shortened, and can begin with one dash. The first word that is
not an option begins the command.

Exit status: that of the command, 0 with --foreground or --wait, or
   64  wrong usage; the command has not run
   68  the host does not exist; the command has not run
   70  pidwatch cannot watch the process; the command has not run
   75  the --timeout has passed
  126  /bin/sh cannot be executed

Examples:
  ssh other pidwatch --host $HOSTNAME --pid $$ make     end make with this shell
  pidwatch --wait w1:4711 w2:815 && ./merge             merge after both
  pidwatch --pid 4711 --signal TERM --foreground 4712   end 4712 after 4711
`

// usageError is the error for an invalid command line.
type usageError struct{ error }

func misuse(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

func main() {
	reexec.AtLauncher()
	if text := os.Getenv(taskEnv); text != "" {
		os.Exit(runWatch(text, os.Stderr))
	}
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

func run(args []string, stdout, stderr io.Writer) int {
	var o options
	fs := flags(&o)
	var err error
	o.words, err = getopt.Parse(fs, args, false)
	if err == nil && o.wait { // without a command, options may also follow the processes
		o.words, err = getopt.Parse(fs, o.words, true)
	}
	if err != nil {
		return complain(stderr, misuse("%v", suggest.Or(err, ", see --help")))
	}
	switch {
	case o.help:
		fmt.Fprint(stdout, helpHead, flaghelp.Text(fs, 80), helpTail)
		return 0
	case o.version:
		fmt.Fprintf(stdout, "Version: %s\n", product.Version)
		return 0
	}
	// With an empty --host, pidwatch would watch a process of this host that has the same pid.
	if fs.Changed("host") && o.host == "" {
		return complain(stderr, misuse("--host is empty: give the host of the process, or leave the option out"))
	}
	err = o.checkMode(fs)
	if err != nil {
		return complain(stderr, err)
	}
	if o.wait {
		return o.runBarrier(context.Background(), os.Stdin, stdout, stderr)
	}
	o.hasPID, o.hasForeground = fs.Changed("pid"), fs.Changed("foreground")
	t, err := o.task(context.Background())
	if err != nil {
		return complain(stderr, err)
	}
	if !o.hasForeground {
		changeDir(o.cd, stderr)
	}
	// otherEnd closes when this process ends, or executes the command. The background process
	// then reads EOF from started, and begins to watch.
	started, otherEnd, err := os.Pipe()
	if err != nil {
		return complain(stderr, err)
	}
	defer otherEnd.Close()
	if err := startWatch(t, started); err != nil {
		return complain(stderr, err)
	}
	started.Close()
	if o.hasForeground {
		return 0
	}
	err = job.Replace(job.Shell(o.words), nil, nil)
	fmt.Fprintf(stderr, "pidwatch: %v\n", err)
	return exitCannotExecute
}

// task checks the options, and makes the task of the background process.
func (o *options) task(ctx context.Context) (task, error) {
	t := task{Host: o.host, OnlyUDP: o.port != "", Debug: o.debug, Foreground: int32(os.Getpid())}
	var err error
	switch {
	case !o.hasPID:
		return t, misuse("--pid not specified")
	case o.hasForeground && len(o.words) > 0:
		return t, misuse("--foreground option does not take additional command arguments")
	case !o.hasForeground && (len(o.words) == 0 || o.words[0] == ""):
		return t, misuse("No command specified")
	}
	if t.PID, err = pidprobe.ParsePID(o.pid); err != nil {
		return t, misuse("--pid %q: %w", o.pid, err)
	}
	if o.hasForeground {
		if t.Foreground, err = pidprobe.ParsePID(o.foreground); err != nil {
			return t, misuse("--foreground %q: %w", o.foreground, err)
		}
	}
	t.Whole = !o.hasForeground
	if t.Signal, err = job.ParseSignal(o.signal); err != nil {
		return t, misuse("--signal: %w", err)
	}
	t.SignalName = strings.TrimPrefix(strings.ToUpper(strings.TrimPrefix(o.signal, "-")), "SIG")
	if t.Port, err = pidprobe.Port(ctx, o.port); err != nil {
		return t, misuse("--port: %w", err)
	}
	if o.killer != "" {
		if t.Killer, err = exec.LookPath(o.killer); err == nil || errors.Is(err, exec.ErrDot) {
			t.Killer, err = filepath.Abs(t.Killer)
		}
		if err != nil {
			return t, misuse("--killer: %w", err)
		}
	}
	switch {
	case t.Host == "":
		t.Host = "localhost"
	case !(&pidprobe.Client{}).Local(t.Host) && net.ParseIP(t.Host) == nil:
		t.Names = []string{client.FQDN()} // may take a second to find out
	}
	if !t.OnlyUDP && !t.isLocal() {
		t.Config = portableConfig()
	}
	return t, nil
}

// changeDir changes to a directory. If that fails, it prints the error, and the command runs in
// the current directory.
func changeDir(dir string, stderr io.Writer) {
	if dir == "" {
		return
	}
	if err := os.Chdir(dir); err != nil {
		fmt.Fprintf(stderr, "pidwatch: cannot change the directory, so the command runs in the current one: %v\n", err)
		return
	}
	if !filepath.IsAbs(dir) {
		if dir, _ = os.Getwd(); dir == "" {
			os.Unsetenv("PWD")
			return
		}
	}
	os.Setenv("PWD", filepath.Clean(dir))
}

// complain prints why the command cannot run, in one line, and returns the exit status.
func complain(w io.Writer, err error) int {
	line := strings.ReplaceAll(err.Error(), "\n", "; ")
	var u usageError
	switch {
	case errors.As(err, &u):
		fmt.Fprintf(w, "%%Error: %s\n", line)
		return getopt.ExitUsage
	case errors.Is(err, pidprobe.ErrNoHost):
		fmt.Fprintf(w, "%%Error: %s\n", line)
		return exitNoHost
	}
	fmt.Fprintf(w, "pidwatch: cannot watch the process: %s\n", line)
	return getopt.ExitInternal
}
